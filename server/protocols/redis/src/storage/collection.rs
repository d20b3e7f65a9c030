//! Lists, sets, sorted sets, hashes and streams. Each of them consists of a few trees and some metadata.
//!
//! Every change of a collection writes its root row. So only the root row has to be in the read set of a transaction.

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;
use elastickv_store::Row;

use super::btree::{self, BTree, Entry, LeafEdit, LeafPosition, PageStore};
use super::layout::{CollectionId, CollectionRoot, RootValue};
use super::page::Page;
use super::{KeyType, RootKey, Storage};
use crate::error::{DAMAGED, Result, WRONG_TYPE};

/// [`Tree::update_all`] sorts this many items at a time. This limits its memory, and its time between two checks of the
/// time limit.
const MAX_SORTED_ITEMS: usize = 1 << 20;

/// If tree 0 is empty at the end of a command, the collection is deleted. However, a stream may be empty.
#[derive(Clone, derive_more::Debug)]
#[debug("Collection({key_type:?})")]
pub struct Collection<'t> {
    storage: &'t Storage<'t>,
    root_key: RootKey,
    key_type: KeyType,
}

/// A sequence of entries. The *rank* of an entry is its position, starting at zero. A tree is either sorted by unique
/// keys, or all of its keys are empty.
#[derive(Clone, Debug)]
pub struct Tree<'t> {
    collection: Collection<'t>,
    index: usize,
}

/// Iterates over a tree. The tree must not change meanwhile.
#[derive(Debug)]
pub struct Entries<'t> {
    pages: PageRows<'t>,
    root: Page,
    ranks: Range<u64>,
    position: Option<LeafPosition>,
}

/// The pages of one collection.
#[derive(Debug)]
struct PageRows<'t> {
    storage: &'t Storage<'t>,
    root_key: Bytes,
    id: Cell<Option<CollectionId>>,
    next_page: Cell<u64>,
}

impl<'t> Collection<'t> {
    pub(super) fn new(storage: &'t Storage<'t>, root_key: RootKey, key_type: KeyType) -> Self {
        Self { storage, root_key, key_type }
    }

    pub fn exists(&self) -> Result<bool> {
        Ok(self.storage.rows.get(&self.root_key.row)?.is_some())
    }

    /// `index` is below [`TREES`](super::layout::TREES).
    pub fn tree(&self, index: usize) -> Tree<'t> {
        Tree { collection: self.clone(), index }
    }

    /// Empty for a new collection.
    pub fn metadata(&self) -> Result<Bytes> {
        Ok(self.root()?.metadata)
    }

    pub fn set_metadata(&self, metadata: Bytes) -> Result<()> {
        self.save(&CollectionRoot { metadata, ..self.root()? })
    }

    /// Makes the key disappear at this time, because all its elements have expired by then.
    pub fn set_content_expiry(&self, content_expires_at: Option<u64>) -> Result<()> {
        let root = self.root()?;
        if root.content_expires_at == content_expires_at {
            return Ok(());
        }
        self.save(&CollectionRoot { content_expires_at, ..root })
    }

    fn root(&self) -> Result<CollectionRoot> {
        match self.storage.rows.get(&self.root_key.row)?.map(|row| RootValue::parse(row.value)).transpose()? {
            None => Ok(CollectionRoot::new(self.key_type)),
            Some(RootValue::Collection(root)) if root.key_type == self.key_type => Ok(root),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    fn save(&self, root: &CollectionRoot) -> Result<()> {
        save_root(self.storage, &self.root_key, root)
    }
}

pub(super) fn save_root(storage: &Storage<'_>, root_key: &RootKey, root: &CollectionRoot) -> Result<()> {
    if root.id.is_some() {
        // As soon as the root row has expired, its pages may be deleted.
        storage.rows.require_unexpired(&root_key.row);
    }
    if is_empty(root) {
        storage.maybe_empty.borrow_mut().push(root_key.row.clone());
    }
    storage.put_root(root_key, root.encode(&root_key.name), root.row_expiry())
}

/// Records which root row uses the pages of a collection. See [`super::orphans`].
pub(super) fn set_owner(storage: &Storage<'_>, id: CollectionId, root_key: &Bytes) -> Result<()> {
    Ok(storage.rows.put(id.owner_key(), Row { value: root_key.clone(), expire_at: None })?)
}

pub(super) fn delete_if_empty(storage: &Storage<'_>, root_key: &Bytes) -> Result<()> {
    match storage.rows.get(root_key)?.map(|row| RootValue::parse(row.value)).transpose()? {
        Some(RootValue::Collection(root)) if is_empty(&root) => Ok(storage.rows.delete(root_key.clone())?),
        _ => Ok(()),
    }
}

fn is_empty(root: &CollectionRoot) -> bool {
    let [elements, ..] = &root.trees;
    elements.len() == 0 && root.key_type != KeyType::Stream
}

impl<'t> Tree<'t> {
    pub fn len(&self) -> Result<u64> {
        Ok(btree::count(&self.open()?.1))
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.search(key)?.1)
    }

    /// The number of entries with a smaller key.
    pub fn rank(&self, key: &[u8]) -> Result<u64> {
        Ok(self.search(key)?.0)
    }

    /// Returns both [`Tree::rank`] and [`Tree::get`].
    pub fn search(&self, key: &[u8]) -> Result<(u64, Option<Bytes>)> {
        let (pages, root) = self.open()?;
        let (rank, value) = BTree(&pages).search(&root, key)?;
        self.collection.storage.charge(value.as_ref().map_or(0, Bytes::len))?;
        Ok((rank, value))
    }

    /// The ranks of the entries whose keys start with `prefix`.
    pub fn ranks_with_prefix(&self, prefix: &[u8]) -> Result<Range<u64>> {
        let mut after = prefix.to_vec();
        while after.pop_if(|byte| *byte == 0xff).is_some() {}
        let Some(last) = after.last_mut() else { return Ok(self.rank(prefix)?..self.len()?) };
        *last += 1;
        Ok(self.rank(prefix)?..self.rank(&after)?)
    }

    pub fn entry_at(&self, rank: u64) -> Result<Option<Entry>> {
        self.entries(rank..rank.saturating_add(1))?.next().transpose()
    }

    /// Iterates in either direction. Ranks after the last entry are ignored.
    pub fn entries(&self, ranks: Range<u64>) -> Result<Entries<'t>> {
        let (pages, root) = self.open()?;
        let ranks = ranks.start..ranks.end.min(btree::count(&root));
        Ok(Entries { pages, root, ranks, position: None })
    }

    /// Sets the value of a key, and returns the previous value.
    pub fn insert(&self, key: &[u8], value: &[u8]) -> Result<Option<Bytes>> {
        let (rank, previous) = self.search(key)?;
        let ranks = rank..rank + u64::from(previous.is_some());
        self.change(|tree, root| tree.put(root, ranks, &[(key, value)]))?;
        Ok(previous)
    }

    /// Removes a key, and returns its value.
    pub fn remove(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let (rank, previous) = self.search(key)?;
        self.remove_ranks(rank..rank + u64::from(previous.is_some()))?;
        Ok(previous)
    }

    /// Changes many keys. This is much faster than one call for each key.
    ///
    /// `update` gets the key of an item, its current value, and the argument of the item. It returns the new value, or
    /// `None` to remove the key. It must not use this tree. The items may be processed in any order,
    /// but items with the same key keep their input order.
    pub fn update_all<T>(
        &self,
        items: impl IntoIterator<Item = (Bytes, T)>,
        mut update: impl FnMut(&Bytes, Option<Bytes>, T) -> Result<Option<Bytes>>,
    ) -> Result<()> {
        let mut items = items.into_iter().peekable();
        while items.peek().is_some() {
            let mut sorted: Vec<_> = items.by_ref().take(MAX_SORTED_ITEMS).collect();
            sorted.sort_by(|a, b| a.0.cmp(&b.0));
            self.update_sorted(sorted, |key, old, argument| {
                self.collection.storage.charge(old.as_ref().map_or(0, Bytes::len))?;
                update(key, old, argument)
            })?;
        }
        Ok(())
    }

    /// Sets the values of many keys. `None` removes a key. Returns the number of changes.
    pub fn set_all(&self, items: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) -> Result<u64> {
        let mut changes = 0;
        self.update_all(items, |_, old, new| {
            changes += u64::from(new != old);
            Ok(new)
        })?;
        Ok(changes)
    }

    /// Inserts entries before the entry with this rank, or at the end. The keys must stay sorted.
    pub fn insert_at(&self, rank: u64, entries: impl IntoIterator<Item = Result<Entry>>) -> Result<()> {
        let mut rank = rank.min(self.len()?);
        let mut entries = entries.into_iter().peekable();
        while entries.peek().is_some() {
            let mut edit = LeafEdit::at(rank);
            while let Some(entry) = entries.next_if(|_| !edit.is_full()) {
                edit.push(entry?);
                rank += 1;
            }
            self.change(|tree, root| tree.apply(root, &edit))?;
        }
        Ok(())
    }

    /// Replaces the value of an existing entry. `key` is the key of that entry.
    pub fn replace_at(&self, rank: u64, key: &[u8], value: &[u8]) -> Result<()> {
        self.change(|tree, root| tree.put(root, rank..rank + 1, &[(key, value)]))
    }

    /// Ranks after the last entry are ignored. Writes nothing if there is nothing to remove.
    pub fn remove_ranks(&self, ranks: Range<u64>) -> Result<()> {
        let ranks = ranks.start..ranks.end.min(self.len()?);
        if ranks.is_empty() { Ok(()) } else { self.change(|tree, root| tree.remove(root, ranks)) }
    }

    fn update_sorted<T>(
        &self,
        items: Vec<(Bytes, T)>,
        mut update: impl FnMut(&Bytes, Option<Bytes>, T) -> Result<Option<Bytes>>,
    ) -> Result<()> {
        let mut items = items.into_iter().peekable();
        while items.peek().is_some() {
            let (pages, root) = self.open()?;
            if let Some(edit) = BTree(&pages).plan_edit(&root, &mut items, &mut update)? {
                self.change(|tree, root| tree.apply(root, &edit))?;
            }
        }
        Ok(())
    }

    fn open(&self) -> Result<(PageRows<'t>, Page)> {
        let root = self.collection.root()?;
        Ok((PageRows::of(&self.collection, &root), root.trees.get(self.index).ok_or(DAMAGED)?.clone()))
    }

    fn change(&self, change: impl FnOnce(BTree<'_>, &Page) -> Result<Page>) -> Result<()> {
        let Collection { storage, root_key, .. } = &self.collection;
        storage.check_time()?;
        let mut root = self.collection.root()?;
        let pages = PageRows::of(&self.collection, &root);
        let tree = root.trees.get_mut(self.index).ok_or(DAMAGED)?;
        *tree = change(BTree(&pages), tree)?;
        let has_pages = root.trees.iter().any(|tree| tree.level() > 0);
        let id = pages.id.get().filter(|_| has_pages);
        match (root.id, id) {
            (None, Some(new)) => set_owner(storage, new, &root_key.row)?,
            (Some(old), None) => storage.rows.delete(old.owner_key())?,
            _ => {}
        }
        (root.id, root.next_page) = (id, pages.next_page.get());
        self.collection.save(&root)
    }
}

impl Entries<'_> {
    fn entry(&mut self, rank: u64) -> Result<Entry> {
        let entry = match self.position.as_ref().and_then(|position| position.entry(rank)) {
            Some(entry) => entry,
            None => {
                let position = BTree(&self.pages).leaf_with_rank(&self.root, rank)?;
                self.position.insert(position).entry(rank).ok_or(DAMAGED)?
            }
        };
        self.pages.storage.charge(entry.key.len() + entry.value.len())?;
        Ok(entry)
    }
}

impl Iterator for Entries<'_> {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.ranks.next().map(|rank| self.entry(rank))
    }
}

impl DoubleEndedIterator for Entries<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.ranks.next_back().map(|rank| self.entry(rank))
    }
}

impl<'t> PageRows<'t> {
    fn of(collection: &Collection<'t>, root: &CollectionRoot) -> Self {
        let storage = collection.storage;
        let root_key = collection.root_key.row.clone();
        Self { storage, root_key, id: Cell::new(root.id), next_page: Cell::new(root.next_page) }
    }

    fn key(&self, number: u64) -> Result<Bytes> {
        Ok(self.id.get().ok_or(DAMAGED)?.page_key(number))
    }
}

impl PageStore for PageRows<'_> {
    fn load(&self, number: u64) -> Result<Page> {
        let row = self.storage.rows.get_unvalidated(&self.key(number)?)?;
        row.and_then(|row| Page::parse(row.value)).ok_or(DAMAGED)
    }

    fn save(&self, number: u64, page: Page) -> Result<()> {
        Ok(self.storage.rows.put(self.key(number)?, Row { value: page.bytes().clone(), expire_at: None })?)
    }

    fn free(&self, number: u64) -> Result<()> {
        Ok(self.storage.rows.delete(self.key(number)?)?)
    }

    fn allocate(&self) -> Result<u64> {
        if self.id.get().is_none() {
            self.id.set(Some(CollectionId::new(&self.root_key)));
        }
        Ok(self.next_page.replace(self.next_page.get().checked_add(1).ok_or(DAMAGED)?))
    }
}
