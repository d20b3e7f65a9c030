//! The keys of one Redis database.

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_store::Row;

use super::collection::{Collection, save_root, set_owner};
use super::layout::{self, RootValue, TREES};
use super::{KeyType, Storage};
use crate::error::{Result, WRONG_TYPE};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyInfo {
    pub key_type: KeyType,
    /// Unix time in milliseconds.
    pub expire_at: Option<u64>,
}

#[derive(Clone, derive_more::Debug)]
#[debug("StringValue({} bytes)", value.len())]
pub struct StringValue {
    pub value: Bytes,
    pub expire_at: Option<u64>,
}

/// The result of one step of a scan.
#[derive(derive_more::Debug)]
#[debug("KeyPage({} keys)", keys.len())]
pub struct KeyPage {
    pub keys: Vec<(Bytes, KeyInfo)>,
    /// The position of the next step, or `None` at the end. More keys may follow an empty page.
    pub next: Option<Bytes>,
}

#[derive(Clone, Copy, Debug)]
pub struct Database<'t> {
    storage: &'t Storage<'t>,
    index: u8,
}

impl<'t> Database<'t> {
    pub(super) fn new(storage: &'t Storage<'t>, index: u8) -> Self {
        Self { storage, index }
    }

    pub fn index(&self) -> u8 {
        self.index
    }

    pub fn info(&self, key: &Bytes) -> Result<Option<KeyInfo>> {
        Ok(self.row(key)?.map(info_of))
    }

    /// Fails if the key has another type.
    pub fn string(&self, key: &Bytes) -> Result<Option<StringValue>> {
        let Some(Row { value, expire_at }) = self.row(key)? else { return Ok(None) };
        self.storage.charge(value.len())?;
        match RootValue::parse(value)? {
            RootValue::String(value) => Ok(Some(StringValue { value, expire_at })),
            RootValue::Collection(_) => Err(WRONG_TYPE),
        }
    }

    /// Replaces a key of any type, without reading it. An expiry time in the past deletes the key.
    pub fn set_string(&self, key: &Bytes, value: Bytes, expire_at: Option<u64>) -> Result<()> {
        Ok(self
            .storage
            .rows
            .put(self.root_key(key), Row { value: layout::encode_string(value), expire_at })?)
    }

    /// Fails if the key has another type. A missing key behaves like an empty collection. The first write creates it.
    pub fn collection(&self, key: &Bytes, key_type: KeyType) -> Result<Collection<'t>> {
        match self.row(key)? {
            Some(row) if layout::key_type(&row.value) != key_type => Err(WRONG_TYPE),
            _ => Ok(Collection::new(self.storage, self.root_key(key), key_type)),
        }
    }

    /// Returns whether the key existed. The pages of a large collection are deleted later, in the background.
    pub fn delete(&self, key: &Bytes) -> Result<bool> {
        let exists = self.row(key)?.is_some();
        if exists {
            self.storage.rows.delete(self.root_key(key))?;
        }
        Ok(exists)
    }

    /// Changes the expiry time of a key, if the key exists. An expiry time in the past deletes the key.
    pub fn set_expiry(&self, key: &Bytes, expire_at: Option<u64>) -> Result<()> {
        let Some(row) = self.row(key)? else { return Ok(()) };
        match RootValue::parse(row.value)? {
            RootValue::String(value) => self.set_string(key, value, expire_at),
            RootValue::Collection(mut root) => {
                root.expire_at = expire_at;
                save_root(self.storage, &self.root_key(key), &root)
            }
        }
    }

    /// Moves a key with its expiry time, if the key exists. Replaces the target.
    pub fn rename(&self, key: &Bytes, target: Database<'t>, target_key: &Bytes) -> Result<()> {
        let Some(row) = self.row(key)? else { return Ok(()) };
        self.storage.rows.delete(self.root_key(key))?;
        target.adopt(target_key, Some(row), &self.root_key(key))
    }

    /// Exchanges a key with the same key of another database.
    pub fn swap(&self, key: &Bytes, other: Database<'t>) -> Result<()> {
        let (ours, theirs) = (self.row(key)?, other.row(key)?);
        self.adopt(key, theirs, &other.root_key(key))?;
        other.adopt(key, ours, &self.root_key(key))
    }

    /// Stores a root row under `key`. The row comes from `old_root_key`. If `row` is `None`, deletes `key`.
    fn adopt(&self, key: &Bytes, row: Option<Row>, old_root_key: &Bytes) -> Result<()> {
        let root_key = self.root_key(key);
        let Some(row) = row else { return Ok(self.storage.rows.delete(root_key)?) };
        if let RootValue::Collection(root) = RootValue::parse(row.value.clone())?
            && let Some(id) = root.id
        {
            self.storage.rows.require_unexpired(old_root_key);
            set_owner(self.storage, id, &root_key)?;
        }
        Ok(self.storage.rows.put(root_key, row)?)
    }

    /// Copies a key with its expiry time to another key, if the key exists. Replaces the target.
    pub fn copy(&self, key: &Bytes, target: Database<'t>, target_key: &Bytes) -> Result<()> {
        let Some(row) = self.row(key)? else { return Ok(()) };
        let mut root = match RootValue::parse(row.value.clone())? {
            RootValue::Collection(root) if root.id.is_some() => root,
            _ => return Ok(self.storage.rows.put(target.root_key(target_key), row)?),
        };
        (root.id, root.next_page, root.trees) = (None, 0, [super::page::Page::EMPTY; TREES]);
        save_root(self.storage, &target.root_key(target_key), &root)?;
        let (source, copy) =
            (self.collection(key, root.key_type)?, target.collection(target_key, root.key_type)?);
        (0..TREES)
            .try_for_each(|index| copy.tree(index).insert_at(0, source.tree(index).entries(0..u64::MAX)?))
    }

    /// Reads about `limit` keys, starting at the position `from`. The result contains all keys with the prefix, but
    /// may also contain other keys.
    pub fn scan(&self, prefix: &Bytes, from: Option<&Bytes>, limit: usize) -> Result<KeyPage> {
        self.storage.check_time()?;
        let (start, end) = layout::root_range(self.index, prefix);
        let limit = NonZeroUsize::new(limit).unwrap_or(NonZeroUsize::MIN);
        let page = self.storage.rows.scan(from.map_or(&start, |from| from.max(&start)), &end, limit)?;
        let keys = page.rows.into_iter().map(|(key, row)| (layout::redis_key(&key), info_of(row)));
        Ok(KeyPage { keys: keys.collect(), next: page.next })
    }

    fn root_key(&self, key: &Bytes) -> Bytes {
        layout::root_key(self.index, key)
    }

    fn row(&self, key: &Bytes) -> Result<Option<Row>> {
        self.storage.check_time()?;
        Ok(self.storage.rows.get(&self.root_key(key))?)
    }
}

/// Works for invalid collections too, so that they can be listed and deleted.
fn info_of(row: Row) -> KeyInfo {
    let key_type = layout::key_type(&row.value);
    match RootValue::parse(row.value) {
        Ok(RootValue::Collection(root)) => KeyInfo { key_type, expire_at: root.expire_at },
        _ => KeyInfo { key_type, expire_at: row.expire_at },
    }
}
