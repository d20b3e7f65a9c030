//! The keys of one Redis database.

use std::num::NonZeroUsize;
use std::ops::RangeInclusive;

use bytes::Bytes;
use elastickv_access::Action;
use elastickv_store::Row;
use elastickv_types::Span;
use elastickv_types::key_spaces::tag_of;

use super::collection::{Collection, save_root, set_owner};
use super::layout::{self, ROOT_TAG, RootValue, TREES};
use super::{KeyType, RootKey, Storage};
use crate::error::{Result, WRONG_TYPE};
use crate::grants;
use crate::slots::ALL_SLOTS;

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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScanMode {
    /// The keys must not change before the commit.
    Validated,
    Unvalidated,
}

#[derive(derive_more::Debug)]
#[debug("ScannedKey")]
pub struct ScannedKey {
    pub name: Bytes,
    pub key_type: KeyType,
    pub row_key: Bytes,
}

/// The result of one step of a scan.
#[derive(derive_more::Debug)]
#[debug("KeyPage({} keys)", keys.len())]
pub struct KeyPage {
    pub keys: Vec<ScannedKey>,
    /// The position of the next step, or `None` at the end. More keys may follow an empty page.
    pub next: Option<Bytes>,
}

#[derive(Clone, Copy, Debug)]
pub struct Database<'t> {
    storage: &'t Storage<'t>,
    index: u8,
    /// The slots that a scan visits. They are sorted.
    slots: &'t [RangeInclusive<u16>],
}

impl<'t> Database<'t> {
    pub(super) fn new(storage: &'t Storage<'t>, index: u8) -> Self {
        Self { storage, index, slots: ALL_SLOTS }
    }

    pub fn with_slots(self, slots: &'t [RangeInclusive<u16>]) -> Self {
        Self { slots, ..self }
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
        self.storage.put_root(&self.root_key(key), RootValue::String(value).encode(key), expire_at)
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
        let exists = match self.row(key) {
            Err(_) if self.storage.rows.is_lost(&self.root_key(key).row) => true,
            row => row?.is_some(),
        };
        if exists {
            self.storage.delete_root(self.root_key(key))?;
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
        self.storage.delete_root(self.root_key(key))?;
        target.adopt(target_key, Some(row), &self.root_key(key))
    }

    /// Exchanges a key with the same key of another database.
    pub fn swap(&self, key: &Bytes, other: Database<'t>) -> Result<()> {
        let ours = self.row(key)?;
        let theirs = other.row(key)?;
        self.adopt(key, theirs, &other.root_key(key))?;
        other.adopt(key, ours, &self.root_key(key))
    }

    /// Stores a root row under `key`. The row comes from `old_key`. If `row` is `None`, deletes `key`.
    fn adopt(&self, key: &Bytes, row: Option<Row>, old_key: &RootKey) -> Result<()> {
        let root_key = self.root_key(key);
        let Some(row) = row else { return self.storage.delete_root(root_key) };
        let value = RootValue::parse(row.value)?;
        if let RootValue::Collection(root) = &value
            && let Some(id) = root.id
        {
            self.storage.rows.require_unexpired(&old_key.row);
            set_owner(self.storage, id, &root_key.row)?;
        }
        self.storage.put_root(&root_key, value.encode(key), row.expire_at)
    }

    /// Copies a key with its expiry time to another key, if the key exists. Replaces the target.
    pub fn copy(&self, key: &Bytes, target: Database<'t>, target_key: &Bytes) -> Result<()> {
        let Some(row) = self.row(key)? else { return Ok(()) };
        let mut root = match RootValue::parse(row.value)? {
            RootValue::Collection(root) if root.id.is_some() => root,
            value => {
                return self.storage.put_root(
                    &target.root_key(target_key),
                    value.encode(target_key),
                    row.expire_at,
                );
            }
        };
        (root.id, root.next_page, root.trees) = (None, 0, [super::page::Page::EMPTY; TREES]);
        save_root(self.storage, &target.root_key(target_key), &root)?;
        let source = self.collection(key, root.key_type)?;
        let copy = target.collection(target_key, root.key_type)?;
        (0..TREES)
            .try_for_each(|index| copy.tree(index).insert_at(0, source.tree(index).entries(0..u64::MAX)?))
    }

    /// Reads about `limit` rows, starting at the position `from`, and returns the keys that the client may read.
    pub fn scan(&self, from: Option<&Bytes>, limit: usize, mode: ScanMode) -> Result<KeyPage> {
        self.storage.check_time()?;
        let Some(Span { start, end }) = self.next_span(from) else {
            return Ok(KeyPage { keys: Vec::new(), next: None });
        };
        let limit = NonZeroUsize::new(limit).unwrap_or(NonZeroUsize::MIN);
        let page = match mode {
            ScanMode::Validated => self.storage.rows.scan(&start, &end, limit),
            ScanMode::Unvalidated => self.storage.rows.scan_unvalidated(&start, &end, limit),
        }?;
        let roots = page.rows.into_iter().filter(|(key, _)| tag_of(key) == Some(ROOT_TAG));
        let keys = roots.map(|(row_key, Row { value, .. })| {
            // A slice would keep the whole value in memory.
            let key_type = layout::key_type(&value);
            let name = Bytes::copy_from_slice(&layout::split_name(value)?.0);
            Ok(ScannedKey { name, key_type, row_key })
        });
        let next = page.next.map_or(end, |next| layout::skip_to(ROOT_TAG, next));
        let next = self.next_span(Some(&next)).map(|span| span.start);
        let mut keys: Vec<_> = keys.collect::<Result<_>>()?;
        keys.retain(|key| self.storage.permissions.allows(Action::Read, grants::key(self.index, &key.name)));
        Ok(KeyPage { keys, next })
    }

    fn next_span(&self, from: Option<&Bytes>) -> Option<Span> {
        self.slots.iter().find_map(|slots| {
            let [start, end] = [*slots.start(), slots.end().saturating_add(1)]
                .map(|slot| layout::partition(self.index, slot));
            let start = from.map_or(&start, |from| from.max(&start)).clone();
            (start < end).then_some(Span { start, end })
        })
    }

    fn root_key(&self, key: &Bytes) -> RootKey {
        self.storage.root_key(self.index, key)
    }

    fn row(&self, key: &Bytes) -> Result<Option<Row>> {
        self.storage.check_time()?;
        self.storage.permissions.check(Action::Read, grants::key(self.index, key))?;
        Ok(self.storage.rows.get(&self.root_key(key).row)?)
    }
}

/// Works for invalid collections too, so that they can be deleted.
fn info_of(row: Row) -> KeyInfo {
    let key_type = layout::key_type(&row.value);
    match RootValue::parse(row.value) {
        Ok(RootValue::Collection(root)) => KeyInfo { key_type, expire_at: root.expire_at },
        _ => KeyInfo { key_type, expire_at: row.expire_at },
    }
}
