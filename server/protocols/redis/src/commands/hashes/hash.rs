//! The stored form of a hash.
//!
//! ```text
//! tree 0      field name → Field
//! tree 1      expiry time u64 ‖ field name → (empty), for each field that expires
//! metadata    the last insertion number u64
//! ```
//!
//! An expired field stays in both trees until a later write removes it. Reads hide it.

use std::cell::Cell;
use std::ops::Deref;

use bytes::Bytes;
use prost::Message;

use crate::commands::sampling::{SampleSize, sample_visible};
use crate::context::Context;
use crate::error::{DAMAGED, Result};
use crate::storage::{Collection, Entry, KeyType, Tree};

/// Redis returns the fields of a small hash in insertion order. Applications have come to rely on that.
const MAX_ORDERED_FIELDS: usize = 512;
/// A command removes up to this many expired fields, plus one for each field that it changes. So the cleanup keeps up
/// with the writes, and no single command is slow.
const CLEANUP_FIELDS: u64 = 16;

/// A field without its name.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct Field {
    #[prost(bytes = "bytes", tag = "1")]
    pub value: Bytes,
    /// Zero if the hash was large before the write that added the field.
    #[prost(uint64, tag = "2")]
    insertion_number: u64,
    /// Unix time in milliseconds.
    #[prost(uint64, optional, tag = "3")]
    pub expire_at: Option<u64>,
}

impl Field {
    fn parse(stored: Bytes) -> Result<Self> {
        Self::decode(stored).or(Err(DAMAGED))
    }
}

/// Reads a hash.
#[derive(Debug)]
pub struct Hash<'t> {
    collection: Collection<'t>,
    pub fields: Tree<'t>,
    now_ms: u64,
}

/// Changes a hash. See [`Hash::change`].
#[derive(Debug)]
pub struct HashWriter<'t> {
    hash: Hash<'t>,
    changed_fields: Cell<u64>,
}

impl<'t> Hash<'t> {
    pub fn open(context: &Context<'t>, key: &Bytes) -> Result<Self> {
        let collection = context.db().collection(key, KeyType::Hash)?;
        Ok(Self { fields: collection.tree(0), collection, now_ms: context.now_ms() })
    }

    /// Runs `change`, and then updates the time at which the whole hash expires.
    pub fn change<T>(self, change: impl FnOnce(&HashWriter<'t>) -> Result<T>) -> Result<T> {
        let writer = HashWriter { hash: self, changed_fields: Cell::new(0) };
        let result = change(&writer)?;
        if writer.changed_fields.get() > 0 {
            writer.finish()?;
        }
        Ok(result)
    }

    pub fn len(&self) -> Result<u64> {
        self.fields.len()?.checked_sub(self.expired_count()?).ok_or(DAMAGED)
    }

    pub fn get(&self, name: &[u8]) -> Result<Option<Field>> {
        Ok(self
            .fields
            .get(name)?
            .map(Field::parse)
            .transpose()?
            .filter(|field| self.is_live(field.expire_at)))
    }

    pub fn value(&self, name: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.get(name)?.map(|field| field.value))
    }

    pub fn all(&self) -> Result<Vec<(Bytes, Field)>> {
        self.live_fields(self.fields.entries(0..u64::MAX)?)
    }

    /// Decodes entries of [`Hash::fields`], and puts them into the order of a reply.
    pub fn live_fields(&self, entries: impl Iterator<Item = Result<Entry>>) -> Result<Vec<(Bytes, Field)>> {
        let mut fields = entries.map(|entry| named_field(entry?)).collect::<Result<Vec<_>>>()?;
        fields.retain(|(_, field)| self.is_live(field.expire_at));
        if fields.len() <= MAX_ORDERED_FIELDS {
            fields.sort_by_key(|(_, field)| field.insertion_number);
        }
        Ok(fields)
    }

    pub fn sample(&self, context: &Context<'_>, size: SampleSize) -> Result<Vec<(Bytes, Field)>> {
        let is_live = |entry: &Entry| {
            Field::parse(entry.value.clone()).is_ok_and(|field| self.is_live(field.expire_at))
        };
        sample_visible(context, &self.fields, size, self.len()?, is_live)?
            .into_iter()
            .map(named_field)
            .collect()
    }

    pub fn is_live(&self, expire_at: Option<u64>) -> bool {
        expire_at.is_none_or(|time| time > self.now_ms)
    }

    fn expiry_index(&self) -> Tree<'t> {
        self.collection.tree(1)
    }

    fn expired_count(&self) -> Result<u64> {
        self.expiry_index().rank(&expiry_key(self.now_ms + 1, &[]))
    }
}

impl<'t> Deref for HashWriter<'t> {
    type Target = Hash<'t>;

    fn deref(&self) -> &Hash<'t> {
        &self.hash
    }
}

impl HashWriter<'_> {
    /// Returns whether the field is new. An expiry time in the past removes the field.
    pub fn set(&self, name: &Bytes, value: Bytes, expire_at: Option<u64>) -> Result<bool> {
        if !self.is_live(expire_at) {
            return Ok(self.remove(name)?.is_none());
        }
        Ok(self.set_all([(name.clone(), value, expire_at)])? > 0)
    }

    /// Takes the name, the value and the expiry time of each field. Each expiry time must be in the future. Returns
    /// the number of new fields.
    pub fn set_all(&self, fields: impl IntoIterator<Item = (Bytes, Bytes, Option<u64>)>) -> Result<u64> {
        let is_small = self.fields.len()? < MAX_ORDERED_FIELDS as u64;
        let last = self.collection.metadata()?.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        let numbered = fields.into_iter().zip(1..).map(|((name, value, expire_at), position)| {
            let insertion_number = if is_small { last.saturating_add(position) } else { 0 };
            (name, Field { value, insertion_number, expire_at })
        });
        let mut added = 0;
        let mut highest = last;
        self.fields.update_all(numbered, |name, stored, mut field| {
            let stored = stored.map(Field::parse).transpose()?;
            match stored.as_ref().filter(|stored| self.is_live(stored.expire_at)) {
                Some(live) => field.insertion_number = live.insertion_number,
                None => (added, highest) = (added + 1, highest.max(field.insertion_number)),
            }
            self.record_change(name, stored.and_then(|stored| stored.expire_at), field.expire_at)?;
            Ok(Some(field.encode_to_vec().into()))
        })?;
        // This writes the key even if all values are the same as before. As in Redis, `WATCH` must notice that.
        self.collection.set_metadata(Bytes::copy_from_slice(&highest.to_be_bytes()))?;
        Ok(added)
    }

    /// Keeps the expiry time of the field.
    pub fn update(&self, name: &Bytes, edit: impl FnOnce(Option<&Bytes>) -> Result<Bytes>) -> Result<Bytes> {
        let field = self.get(name)?;
        let value = edit(field.as_ref().map(|field| &field.value))?;
        self.set(name, value.clone(), field.and_then(|field| field.expire_at))?;
        Ok(value)
    }

    /// Returns the value of the field.
    pub fn remove(&self, name: &[u8]) -> Result<Option<Bytes>> {
        let Some(field) = self.get(name)? else { return Ok(None) };
        self.fields.remove(name)?;
        self.record_change(name, field.expire_at, None)?;
        Ok(Some(field.value))
    }

    /// Returns the number of removed fields.
    pub fn remove_all(&self, names: &[Bytes]) -> Result<u64> {
        let mut removed = 0;
        self.fields.update_all(names.iter().map(|name| (name.clone(), ())), |name, stored, ()| {
            let field = stored.clone().map(Field::parse).transpose()?;
            let Some(live) = field.filter(|field| self.is_live(field.expire_at)) else { return Ok(stored) };
            removed += 1;
            self.record_change(name, live.expire_at, None).map(|()| None)
        })?;
        Ok(removed)
    }

    fn record_change(&self, name: &[u8], old_expiry: Option<u64>, new_expiry: Option<u64>) -> Result<()> {
        self.changed_fields.update(|count| count + 1);
        if old_expiry != new_expiry {
            old_expiry.map(|time| self.expiry_index().remove(&expiry_key(time, name))).transpose()?;
            new_expiry.map(|time| self.expiry_index().insert(&expiry_key(time, name), &[])).transpose()?;
        }
        Ok(())
    }

    fn finish(&self) -> Result<()> {
        let index = self.expiry_index();
        let Some(last) = index.entries(0..u64::MAX)?.next_back().transpose()? else {
            return self.collection.set_content_expiry(None);
        };
        let (last_expiry, _) = parse_expiry_key(&last.key)?;
        let all_expire = index.len()? == self.fields.len()?;
        self.remove_expired(CLEANUP_FIELDS + self.changed_fields.get())?;
        // This must be the last write, because a time in the past deletes the hash.
        self.collection.set_content_expiry(all_expire.then_some(last_expiry))
    }

    fn remove_expired(&self, limit: u64) -> Result<()> {
        let index = self.expiry_index();
        let ranks = 0..self.expired_count()?.min(limit);
        for entry in index.entries(ranks.clone())?.collect::<Result<Vec<_>>>()? {
            self.fields.remove(parse_expiry_key(&entry.key)?.1)?;
        }
        index.remove_ranks(ranks)
    }
}

fn named_field(entry: Entry) -> Result<(Bytes, Field)> {
    Ok((entry.key, Field::parse(entry.value)?))
}

fn expiry_key(time: u64, name: &[u8]) -> Vec<u8> {
    [&time.to_be_bytes(), name].concat()
}

fn parse_expiry_key(key: &[u8]) -> Result<(u64, &[u8])> {
    key.split_first_chunk().map(|(time, name)| (u64::from_be_bytes(*time), name)).ok_or(DAMAGED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_has_the_documented_bytes() {
        let field = Field { value: "hi".into(), insertion_number: 1, expire_at: Some(300) };
        assert_eq!(field.encode_to_vec(), b"\x0a\x02hi\x10\x01\x18\xac\x02");
        assert_eq!(expiry_key(300, b"f"), b"\0\0\0\0\0\0\x01\x2cf");
    }
}
