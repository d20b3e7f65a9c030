//! Stores function libraries as rows.
//!
//! Each library has one row. Each function has a small additional row, so that `FCALL` need not read the code. The keys
//! contain only the hashes of names, because keys are never encrypted.

use bytes::Bytes;
use elastickv_store::Row;
use prost::Message;

use super::scan_rows;
use super::shebang::NO_WRITES;
use crate::context::{Context, Sha1};
use crate::error::{CommandError, Result, quote};
use crate::storage::CodeTable;

const FUNCTION_PREFIX: u8 = b'f';
const LIBRARY_PREFIX: u8 = b'l';

pub const DAMAGED_LIBRARY: CommandError = CommandError::fixed(
    "ERR a stored function library is invalid; run FUNCTION FLUSH and load the libraries again",
);

#[derive(Clone, Message, derive_more::Debug)]
#[prost(skip_debug)]
#[debug("Library")]
pub struct Library {
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// Includes the shebang line.
    #[prost(bytes = "bytes", tag = "2")]
    pub source: Bytes,
    #[prost(message, repeated, tag = "3")]
    pub functions: Vec<FunctionInfo>,
}

#[derive(Clone, Message, derive_more::Debug)]
#[prost(skip_debug)]
#[debug("FunctionInfo")]
pub struct FunctionInfo {
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub description: Option<Bytes>,
    #[prost(string, repeated, tag = "3")]
    pub flags: Vec<String>,
}

#[derive(Clone, Message, derive_more::Debug)]
#[prost(skip_debug)]
#[debug("FunctionRow")]
pub struct FunctionRow {
    #[prost(bytes = "bytes", tag = "1")]
    pub library_name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    source_hash: Bytes,
    #[prost(bool, tag = "3")]
    pub is_read_only: bool,
}

impl FunctionRow {
    pub fn source_hash(&self) -> Result<Sha1> {
        self.source_hash.as_ref().try_into().map(Sha1).or(Err(DAMAGED_LIBRARY))
    }
}

pub fn function(context: &Context<'_>, name: &[u8]) -> Result<Option<FunctionRow>> {
    read(context, &function_key(name))
}

pub fn library(context: &Context<'_>, name: &[u8]) -> Result<Option<Library>> {
    read(context, &library_key(name))
}

/// Returns the libraries in the order of their names.
pub fn all(context: &Context<'_>) -> Result<Vec<Library>> {
    let range = CodeTable::Functions.key(&[LIBRARY_PREFIX])..CodeTable::Functions.key(&[LIBRARY_PREFIX + 1]);
    let rows = scan_rows(context, range, usize::MAX)?;
    let mut libraries = rows.into_iter().map(|(_, row)| decode(row)).collect::<Result<Vec<Library>>>()?;
    libraries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(libraries)
}

/// Fails if one of the functions exists. A library with the same name must not exist.
pub fn insert(context: &Context<'_>, library: &Library) -> Result<()> {
    let source_hash = Bytes::copy_from_slice(&Sha1::of(&library.source).0);
    for FunctionInfo { name, flags, .. } in &library.functions {
        if function(context, name)?.is_some() {
            return Err(CommandError::new(format!("ERR Function {} already exists", quote(name))));
        }
        let is_read_only = flags.iter().any(|flag| flag == NO_WRITES);
        let row = FunctionRow {
            library_name: library.name.clone(),
            source_hash: source_hash.clone(),
            is_read_only,
        };
        write(context, function_key(name), &row)?;
    }
    write(context, library_key(&library.name), library)
}

/// Returns whether the library existed.
pub fn delete(context: &Context<'_>, name: &[u8]) -> Result<bool> {
    let Some(library) = library(context, name)? else { return Ok(false) };
    let function_keys = library.functions.iter().map(|function| function_key(&function.name));
    function_keys.chain([library_key(name)]).try_for_each(|key| context.storage.rows.delete(key))?;
    Ok(true)
}

pub fn delete_all(context: &Context<'_>) -> Result<()> {
    let rows = scan_rows(context, CodeTable::Functions.key(&[])..CodeTable::Functions.end(), usize::MAX)?;
    Ok(rows.into_iter().try_for_each(|(key, _)| context.storage.rows.delete(key))?)
}

/// The names of functions are case-insensitive, but the names of libraries are not.
fn function_key(name: &[u8]) -> Bytes {
    row_key(FUNCTION_PREFIX, &name.to_ascii_lowercase())
}

fn library_key(name: &[u8]) -> Bytes {
    row_key(LIBRARY_PREFIX, name)
}

fn row_key(prefix: u8, name: &[u8]) -> Bytes {
    CodeTable::Functions.key(&[&[prefix], Sha1::of(name).0.as_slice()].concat())
}

fn read<T: Message + Default>(context: &Context<'_>, key: &Bytes) -> Result<Option<T>> {
    context.storage.rows.get(key)?.map(decode).transpose()
}

fn decode<T: Message + Default>(row: Row) -> Result<T> {
    T::decode(row.value).or(Err(DAMAGED_LIBRARY))
}

fn write(context: &Context<'_>, key: Bytes, value: &impl Message) -> Result<()> {
    Ok(context.storage.rows.put(key, Row { value: value.encode_to_vec().into(), expire_at: None })?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_bytes() {
        let function =
            FunctionInfo { name: "F".into(), description: Some("d".into()), flags: vec![NO_WRITES.into()] };
        let library = Library { name: "lib".into(), source: "code".into(), functions: vec![function] };
        assert_eq!(
            library.encode_to_vec(),
            b"\x0a\x03lib\x12\x04code\x1a\x11\x0a\x01F\x12\x01d\x1a\x09no-writes"
        );
        let row = FunctionRow { library_name: "lib".into(), source_hash: "hash".into(), is_read_only: true };
        assert_eq!(row.encode_to_vec(), b"\x0a\x03lib\x12\x04hash\x18\x01");
        let hash_of_abc = hex::decode("a9993e364706816aba3e25717850c26c9cd0d89d").unwrap();
        assert_eq!(function_key(b"ABC"), CodeTable::Functions.key(&[b"f", hash_of_abc.as_slice()].concat()));
    }
}
