//! A strict JSON reader for the sidecar, which does not trust its input.
//!
//! The reader refuses everything that the format does not use: arrays, fractions, negative numbers. It also refuses
//! duplicate fields, although most parsers would take the last value. Objects are read field by field. Errors can
//! therefore name the exact place (`keys.7.local_epoch`), and unknown fields are detected.
//!
//! Only the current object is parsed into a map. The values of its fields remain unparsed slices of the text. This
//! limits the memory that hostile input can use. Parsing all nested objects at once would be dangerous: five bytes of
//! text can need 500 bytes of memory.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, DeserializeOwned, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::error::SidecarFormatError;

/// The maximum number of fields in an object. It limits memory use, and is higher than `MAX_KEYS`.
const MAX_FIELDS: usize = 8192;
/// The length to which unknown field names are truncated in errors. Valid names are shorter.
const MAX_NAME_BYTES: usize = 64;

/// The fields of an object, not parsed yet.
type RawFields<'a> = BTreeMap<String, &'a RawValue>;

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = RawFields<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some(name) = map.next_key::<String>()? {
            if fields.len() == MAX_FIELDS {
                return Err(de::Error::custom(format_args!("more than {MAX_FIELDS} fields in an object")));
            }
            if fields.contains_key(&name) {
                return Err(de::Error::custom(format_args!("duplicate field {:?}", truncated(&name))));
            }
            fields.insert(name, map.next_value()?);
        }
        Ok(fields)
    }
}

fn truncated(name: &str) -> &str {
    name.get(..name.floor_char_boundary(MAX_NAME_BYTES)).unwrap_or(name)
}

/// The fields of an object that have not been read yet.
pub(crate) struct JsonFields<'a> {
    path: String,
    fields: RawFields<'a>,
}

impl<'a> JsonFields<'a> {
    pub fn parse(bytes: &'a [u8]) -> Result<Self, SidecarFormatError> {
        let root: &RawValue = serde_json::from_slice(bytes).map_err(SidecarFormatError::syntax)?;
        Self::of(String::new(), root)
    }

    fn of(path: String, json: &'a RawValue) -> Result<Self, SidecarFormatError> {
        if !json.get().starts_with('{') {
            return Err(SidecarFormatError::invalid(path, "is not an object"));
        }
        match serde_json::Deserializer::from_str(json.get()).deserialize_map(ObjectVisitor) {
            Ok(fields) => Ok(Self { path, fields }),
            Err(error) if path.is_empty() => Err(SidecarFormatError::syntax(error)),
            Err(error) => Err(SidecarFormatError::Syntax(format!("in {path}: {error}"))),
        }
    }

    /// The path of a field in the file, for error messages.
    pub fn at(&self, name: &str) -> String {
        let name = truncated(name);
        if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) }
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    pub fn len(&self) -> usize {
        self.fields.len()
    }

    pub fn invalid(&self, name: &str, reason: impl fmt::Display) -> SidecarFormatError {
        SidecarFormatError::invalid(self.at(name), reason)
    }

    fn take(&mut self, name: &str) -> Result<&'a RawValue, SidecarFormatError> {
        self.fields.remove(name).ok_or_else(|| SidecarFormatError::Missing { field: self.at(name) })
    }

    /// The name of the next field, without removing it.
    pub fn next_name(&self) -> Option<String> {
        self.fields.keys().next().cloned()
    }

    fn read<T: DeserializeOwned>(&mut self, name: &str, reason: &str) -> Result<T, SidecarFormatError> {
        let json = self.take(name)?;
        serde_json::from_str(json.get()).map_err(|_| self.invalid(name, reason))
    }

    pub fn number(&mut self, name: &str) -> Result<u64, SidecarFormatError> {
        self.read(name, "is not a number")
    }

    pub fn number_or_null(&mut self, name: &str) -> Result<Option<u64>, SidecarFormatError> {
        self.read(name, "is neither a number nor null")
    }

    pub fn bool(&mut self, name: &str) -> Result<bool, SidecarFormatError> {
        self.read(name, "is neither true nor false")
    }

    pub fn text(&mut self, name: &str) -> Result<String, SidecarFormatError> {
        self.read(name, "is not a string")
    }

    pub fn text_or_null(&mut self, name: &str) -> Result<Option<String>, SidecarFormatError> {
        self.read(name, "is neither a string nor null")
    }

    /// Reads a string field and converts it with `parse`, which must accept only the canonical form.
    pub fn parsed<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, SidecarFormatError> {
        let text = self.text(name)?;
        parse(&text).ok_or_else(|| self.invalid(name, "is not in canonical form"))
    }

    pub fn object(&mut self, name: &str) -> Result<JsonFields<'a>, SidecarFormatError> {
        let json = self.take(name)?;
        Self::of(self.at(name), json)
    }

    pub fn optional_object(&mut self, name: &str) -> Result<Option<JsonFields<'a>>, SidecarFormatError> {
        if self.fields.contains_key(name) { self.object(name).map(Some) } else { Ok(None) }
    }

    /// Fails if the object has a field that was not read, because that field is not part of the format.
    pub fn finish(self) -> Result<(), SidecarFormatError> {
        match self.fields.keys().next() {
            None => Ok(()),
            Some(name) => Err(SidecarFormatError::Unknown { field: self.at(name) }),
        }
    }
}
