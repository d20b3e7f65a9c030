//! A B+ tree that counts its entries, so that an entry can be found by its key or by its *rank* (its position).
//!
//! Each entry of an inner page describes one child. Its key is a separator: no key in the child is smaller. Its value
//! is the page number of the child and the number of entries below the child. The separator of the first child is
//! unused.
//!
//! All changes address entries by rank. So the same tree can store a list, whose entries all have an empty key.
//!
//! A change copies each page on the path from the root to a leaf. A [`LeafEdit`] shares this cost among many entries.
//!
//! The caller stores the root page. A small tree has no other page.

use std::iter::Peekable;
use std::ops::Range;

use bytes::Bytes;

use super::page::{ENDS_BYTES, EntrySlices, Page};
use crate::error::{DAMAGED, Result};

/// A larger page is split, unless it has too few entries.
const MAX_PAGE_BYTES: usize = if cfg!(test) { 128 } else { 1024 };
/// A smaller page is merged with a neighbor, if both fit into one page.
const MIN_PAGE_BYTES: usize = MAX_PAGE_BYTES / 4;
/// An edit is full at this size. So its entries usually fit into one page.
const FULL_EDIT_BYTES: usize = MAX_PAGE_BYTES / 4 * 3;

/// Stores the pages other than the root.
pub trait PageStore {
    fn load(&self, number: u64) -> Result<Page>;
    fn save(&self, number: u64, page: Page) -> Result<()>;
    fn free(&self, number: u64) -> Result<()>;
    fn allocate(&self) -> Result<u64>;
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Entry({} and {} bytes)", key.len(), value.len())]
pub struct Entry {
    pub key: Bytes,
    pub value: Bytes,
}

/// A position in a leaf.
#[derive(Clone, Debug)]
pub struct LeafPosition {
    pub leaf: Page,
    /// The rank of the first entry of the leaf.
    pub first_rank: u64,
}

impl LeafPosition {
    /// Returns `None` if the rank belongs to another leaf.
    pub fn entry(&self, rank: u64) -> Option<Entry> {
        let leaf = &self.leaf;
        let index = usize::try_from(rank.checked_sub(self.first_rank)?).ok()?;
        let share = |part| leaf.bytes().slice_ref(part);
        (index < leaf.len()).then(|| Entry { key: share(leaf.key(index)), value: share(leaf.value(index)) })
    }

    /// The number of entries in the tree with a smaller key. The key must belong to this leaf.
    fn rank(&self, key: &[u8]) -> u64 {
        self.first_rank + self.leaf.partition_point(0..self.leaf.len(), |other| other < key) as u64
    }
}

/// Entries that replace a range of ranks in one leaf.
#[derive(Debug)]
pub struct LeafEdit {
    ranks: Range<u64>,
    entries: Vec<Entry>,
    bytes: usize,
}

impl LeafEdit {
    /// An edit that inserts its entries before this rank.
    pub fn at(rank: u64) -> Self {
        Self { ranks: rank..rank, entries: Vec::new(), bytes: 0 }
    }

    pub fn push(&mut self, entry: Entry) {
        self.bytes += ENDS_BYTES + entry.key.len() + entry.value.len();
        self.entries.push(entry);
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= FULL_EDIT_BYTES
    }

    /// Copies the entries of the leaf up to `key` into the edit. If the edit contains `key`, removes that entry and
    /// returns its value.
    fn take_value(&mut self, position: &LeafPosition, key: &Bytes) -> Option<Bytes> {
        while let Some(entry) = position.entry(self.ranks.end).filter(|entry| entry.key <= *key) {
            self.push(entry);
            self.ranks.end += 1;
        }
        self.entries.pop_if(|entry| entry.key == *key).map(|entry| entry.value)
    }
}

/// Where a leaf is split. A queue or a stream grows only at its ends, so a split in the middle would leave its leaves
/// half empty.
#[derive(Clone, Copy)]
enum SplitPoint {
    /// After this many entries.
    AfterFirst(usize),
    Middle,
    /// Before this many entries.
    BeforeLast(usize),
}

/// An entry of an inner page.
struct ChildEntry {
    separator: Vec<u8>,
    value: [u8; 16],
}

#[derive(derive_more::Debug)]
#[debug("BTree")]
pub struct BTree<'p>(pub &'p dyn PageStore);

/// The number of entries in a page and below it.
pub fn count(page: &Page) -> u64 {
    if page.level() == 0 { page.len() as u64 } else { count_before(page, page.len()) }
}

fn count_before(inner: &Page, index: usize) -> u64 {
    (0..index).fold(0, |sum, index| sum.saturating_add(child(inner, index).1))
}

/// The page number of a child, and the number of its entries.
fn child(inner: &Page, index: usize) -> (u64, u64) {
    let both = u128::from_be_bytes(inner.value(index).try_into().unwrap_or_default());
    ((both >> 64) as u64, both as u64)
}

/// The index of the child that contains a rank, and the rank of the child's first entry. A rank after the last entry
/// belongs to the last child.
fn child_with_rank(inner: &Page, rank: u64) -> (usize, u64) {
    let mut index = 0;
    let mut first_rank = 0;
    while index + 1 < inner.len() && rank - first_rank >= child(inner, index).1 {
        first_rank += child(inner, index).1;
        index += 1;
    }
    (index, first_rank)
}

impl BTree<'_> {
    /// Returns the number of entries with a smaller key, and the value of the key.
    pub fn search(&self, root: &Page, key: &[u8]) -> Result<(u64, Option<Bytes>)> {
        let (position, _) = self.leaf_with_key(root, key)?;
        let rank = position.rank(key);
        Ok((rank, position.entry(rank).filter(|entry| entry.key == key).map(|entry| entry.value)))
    }

    /// Also returns the separator of the next leaf.
    fn leaf_with_key(&self, root: &Page, key: &[u8]) -> Result<(LeafPosition, Option<Bytes>)> {
        let mut page = root.clone();
        let mut first_rank = 0;
        let mut next_separator = None;
        while page.level() > 0 {
            let next = page.partition_point(1..page.len(), |separator| separator <= key);
            if next < page.len() {
                next_separator = Some(page.bytes().slice_ref(page.key(next)));
            }
            first_rank += count_before(&page, next - 1);
            page = self.load_child(&page, next - 1)?;
        }
        Ok((LeafPosition { leaf: page, first_rank }, next_separator))
    }

    pub fn leaf_with_rank(&self, root: &Page, rank: u64) -> Result<LeafPosition> {
        let mut page = root.clone();
        let mut first_rank = 0;
        while page.level() > 0 {
            let (index, before) = child_with_rank(&page, rank - first_rank);
            first_rank += before;
            page = self.load_child(&page, index)?;
        }
        Ok(LeafPosition { leaf: page, first_rank })
    }

    /// Takes at least one item, and the following items that belong to the same leaf, until the edit is full. Returns
    /// `None` if they change nothing. The items must be sorted by key. See [`super::Tree::update_all`].
    pub fn plan_edit<T>(
        &self,
        root: &Page,
        items: &mut Peekable<impl Iterator<Item = (Bytes, T)>>,
        mut update: impl FnMut(&Bytes, Option<Bytes>, T) -> Result<Option<Bytes>>,
    ) -> Result<Option<LeafEdit>> {
        let Some((first_key, _)) = items.peek() else { return Ok(None) };
        let (position, next_separator) = self.leaf_with_key(root, first_key)?;
        let mut edit = LeafEdit::at(position.rank(first_key));
        let mut has_changes = false;
        while !edit.is_full()
            && let Some((key, argument)) =
                items.next_if(|(key, _)| next_separator.as_ref().is_none_or(|next| key < next))
        {
            let old = edit.take_value(&position, &key);
            let new = update(&key, old.clone(), argument)?;
            has_changes |= new != old;
            if let Some(value) = new {
                edit.push(Entry { key, value });
            }
        }
        Ok(has_changes.then_some(edit))
    }

    /// Returns the new root.
    pub fn apply(&self, root: &Page, edit: &LeafEdit) -> Result<Page> {
        let entries: Vec<_> = edit.entries.iter().map(|entry| (&*entry.key, &*entry.value)).collect();
        // Only `remove` merges small pages and frees empty pages. So it removes the surplus entries.
        let surplus = edit.ranks.end.min(edit.ranks.start + entries.len() as u64)..edit.ranks.end;
        let root = if surplus.is_empty() { root.clone() } else { self.remove(root, surplus.clone())? };
        if entries.is_empty() { Ok(root) } else { self.put(&root, edit.ranks.start..surplus.start, &entries) }
    }

    /// Replaces a range of ranks in one leaf with at least one entry. The keys must stay sorted. Returns the new root.
    pub fn put(&self, root: &Page, ranks: Range<u64>, entries: &[EntrySlices<'_>]) -> Result<Page> {
        let split_point = if ranks.is_empty() && ranks.start == 0 {
            SplitPoint::AfterFirst(entries.len())
        } else if ranks.is_empty() && ranks.start == count(root) {
            SplitPoint::BeforeLast(entries.len())
        } else {
            SplitPoint::Middle
        };
        let mut root = self.put_below(root, ranks, entries, split_point)?;
        while is_too_large(&root) {
            let children = self.save_split(self.0.allocate()?, &[], root.clone(), split_point)?;
            root = Page::new(root.level().checked_add(1).ok_or(DAMAGED)?, &slices(&children));
        }
        Ok(root)
    }

    /// Returns the new root.
    pub fn remove(&self, root: &Page, ranks: Range<u64>) -> Result<Page> {
        let mut root = self.remove_below(root, ranks)?;
        while root.level() > 0 && root.len() == 1 {
            let only_child = self.load_child(&root, 0)?;
            self.0.free(child(&root, 0).0)?;
            root = only_child;
        }
        Ok(if root.len() == 0 { Page::EMPTY } else { root })
    }

    /// Checks the child against its entry, so that invalid pages cannot cause an endless loop.
    fn load_child(&self, inner: &Page, index: usize) -> Result<Page> {
        let (number, entries) = child(inner, index);
        let page = self.0.load(number)?;
        let is_valid = page.level() == inner.level() - 1 && entries > 0 && count(&page) == entries;
        if is_valid { Ok(page) } else { Err(DAMAGED) }
    }

    /// Returns the changed page, which may be too large.
    fn put_below(
        &self,
        page: &Page,
        ranks: Range<u64>,
        entries: &[EntrySlices<'_>],
        split_point: SplitPoint,
    ) -> Result<Page> {
        if page.level() == 0 {
            let indexes = ranks.start as usize..ranks.end as usize;
            return if indexes.end <= page.len() { Ok(page.splice(indexes, entries)) } else { Err(DAMAGED) };
        }
        let (mut index, mut first_rank) = child_with_rank(page, ranks.start);
        // New entries between two children belong to the left child if their keys are below the separator.
        let is_between_children = index > 0 && ranks == (first_rank..first_rank);
        if is_between_children && entries.first().is_some_and(|(key, _)| *key < page.key(index)) {
            index -= 1;
            first_rank -= child(page, index).1;
        }
        let below = ranks.start - first_rank..ranks.end - first_rank;
        let changed = self.put_below(&self.load_child(page, index)?, below, entries, split_point)?;
        let children = self.save_split(child(page, index).0, page.key(index), changed, split_point)?;
        Ok(page.splice(index..index + 1, &slices(&children)))
    }

    /// Saves a page, or its parts if it is too large. Returns the entries for the parent.
    fn save_split(
        &self,
        number: u64,
        separator: &[u8],
        page: Page,
        at: SplitPoint,
    ) -> Result<Vec<ChildEntry>> {
        if !is_too_large(&page) {
            let value = (u128::from(number) << 64 | u128::from(count(&page))).to_be_bytes();
            self.0.save(number, page)?;
            return Ok(vec![ChildEntry { separator: separator.to_vec(), value }]);
        }
        let index = match (page.level(), at) {
            (0, SplitPoint::AfterFirst(count)) => count.min(page.len() - 1),
            (0, SplitPoint::BeforeLast(count)) => (page.len() - count).max(1),
            (0, SplitPoint::Middle) => page.middle().clamp(1, page.len() - 1),
            _ => page.middle().clamp(2, page.len() - 2),
        };
        let right_separator = match page.level() {
            0 => shortest_separator(page.key(index - 1), page.key(index)),
            _ => page.key(index),
        };
        let left = page.splice(index..page.len(), &[]);
        let right = page.splice(0..index, &[]);
        let mut children = self.save_split(number, separator, left, SplitPoint::Middle)?;
        children.extend(self.save_split(self.0.allocate()?, right_separator, right, SplitPoint::Middle)?);
        Ok(children)
    }

    fn remove_below(&self, page: &Page, ranks: Range<u64>) -> Result<Page> {
        if page.level() == 0 {
            let index = |rank: u64| rank.min(page.len() as u64) as usize;
            return Ok(page.splice(index(ranks.start)..index(ranks.end), &[]));
        }
        let (first, mut first_rank) = child_with_rank(page, ranks.start);
        let mut index = first;
        let mut kept = Vec::new();
        let mut has_small_child = false;
        while index < page.len() && first_rank < ranks.end {
            let (number, entries) = child(page, index);
            let below = ranks.start.saturating_sub(first_rank)..entries.min(ranks.end - first_rank);
            if below == (0..entries) {
                self.free_child(page, index)?;
            } else {
                let changed = self.remove_below(&self.load_child(page, index)?, below)?;
                has_small_child |= changed.bytes().len() < MIN_PAGE_BYTES;
                kept.extend(self.save_split(number, page.key(index), changed, SplitPoint::Middle)?);
            }
            first_rank = first_rank.saturating_add(entries);
            index += 1;
        }
        let page = page.splice(first..index, &slices(&kept));
        if has_small_child && page.len() > 1 {
            self.merge_children(&page, first.min(page.len() - 2))
        } else {
            Ok(page)
        }
    }

    /// Merges a child with the next child, if both fit into one page. Returns the new parent.
    fn merge_children(&self, parent: &Page, index: usize) -> Result<Page> {
        let left = self.load_child(parent, index)?;
        let right = self.load_child(parent, index + 1)?;
        if left.bytes().len() + right.bytes().len() > MAX_PAGE_BYTES {
            return Ok(parent.clone());
        }
        let mut moved = right.entries(0..right.len());
        if let Some((unused_separator, _)) = moved.first_mut().filter(|_| right.level() > 0) {
            *unused_separator = parent.key(index + 1);
        }
        let merged = left.splice(left.len()..left.len(), &moved);
        self.0.free(child(parent, index + 1).0)?;
        let children =
            self.save_split(child(parent, index).0, parent.key(index), merged, SplitPoint::Middle)?;
        Ok(parent.splice(index..index + 2, &slices(&children)))
    }

    fn free_child(&self, parent: &Page, index: usize) -> Result<()> {
        if parent.level() > 1 {
            let inner = self.load_child(parent, index)?;
            (0..inner.len()).try_for_each(|index| self.free_child(&inner, index))?;
        }
        self.0.free(child(parent, index).0)
    }
}

/// Each half of a split inner page needs two children. Otherwise long keys could make the tree grow without end.
fn is_too_large(page: &Page) -> bool {
    page.bytes().len() > MAX_PAGE_BYTES && page.len() >= if page.level() == 0 { 2 } else { 4 }
}

/// The shortest prefix of `right` that is greater than `left`.
fn shortest_separator<'a>(left: &[u8], right: &'a [u8]) -> &'a [u8] {
    let common = left.iter().zip(right).take_while(|(left, right)| left == right).count();
    right.get(..=common).unwrap_or(right)
}

fn slices(children: &[ChildEntry]) -> Vec<EntrySlices<'_>> {
    children.iter().map(|child| (child.separator.as_slice(), child.value.as_slice())).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Default)]
    struct MemoryPages {
        pages: RefCell<BTreeMap<u64, Page>>,
        next: Cell<u64>,
        saves: Cell<u64>,
    }

    impl PageStore for MemoryPages {
        fn load(&self, number: u64) -> Result<Page> {
            Page::parse(self.pages.borrow()[&number].bytes().clone()).ok_or(DAMAGED)
        }

        fn save(&self, number: u64, page: Page) -> Result<()> {
            self.saves.update(|count| count + 1);
            self.pages.borrow_mut().insert(number, page);
            Ok(())
        }

        fn free(&self, number: u64) -> Result<()> {
            self.pages.borrow_mut().remove(&number).map(drop).ok_or(DAMAGED)
        }

        fn allocate(&self) -> Result<u64> {
            Ok(self.next.replace(self.next.get() + 1))
        }
    }

    #[derive(Clone, Debug)]
    enum Change {
        Put { key: Vec<u8>, value: Vec<u8>, position: usize },
        Remove { position: usize, count: usize },
    }

    fn change() -> impl Strategy<Value = Change> {
        let bytes = |max: usize| prop::collection::vec(0_u8..4, 0..max);
        let sized = move || prop_oneof![20 => bytes(7), 1 => bytes(300)];
        let position = || prop_oneof![Just(0), 0_usize..1000];
        prop_oneof![
            60 => (sized(), sized(), position()).prop_map(|(key, value, position)| Change::Put { key, value, position }),
            20 => (position(), 1_usize..3).prop_map(|(position, count)| Change::Remove { position, count }),
            1 => (position(), 1_usize..80).prop_map(|(position, count)| Change::Remove { position, count }),
        ]
    }

    /// Sets the values of keys. `None` removes a key.
    fn set_all(tree: &BTree<'_>, mut root: Page, mut items: Vec<(Bytes, Option<Bytes>)>) -> Page {
        items.sort_by(|a, b| a.0.cmp(&b.0));
        let mut items = items.into_iter().peekable();
        while items.peek().is_some() {
            if let Some(edit) = tree.plan_edit(&root, &mut items, |_, _, new| Ok(new)).unwrap() {
                root = tree.apply(&root, &edit).unwrap();
            }
        }
        root
    }

    fn items() -> impl Strategy<Value = Vec<(Bytes, Option<Bytes>)>> {
        let bytes = |max: usize| prop::collection::vec(0_u8..4, 0..max).prop_map(Bytes::from);
        let sized = move || prop_oneof![40 => bytes(5), 1 => bytes(300)];
        prop::sample::select(vec![0.02, 0.5, 0.98]).prop_flat_map(move |share_of_values| {
            prop::collection::vec((sized(), prop::option::weighted(share_of_values, sized())), 0..300)
        })
    }

    #[test]
    fn edits_save_fewer_pages_than_single_changes() {
        let keys = || (0..2000_u16).map(|number| Bytes::copy_from_slice(&number.to_be_bytes()));
        let (together, singly) = (MemoryPages::default(), MemoryPages::default());
        let items = || keys().map(|key| (key, Some(Bytes::new())));
        set_all(&BTree(&together), Page::EMPTY, items().collect());
        items().fold(Page::EMPTY, |root, item| set_all(&BTree(&singly), root, vec![item]));
        assert!(together.saves.get() * 5 < singly.saves.get(), "{:?} {:?}", together.saves, singly.saves);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn edits_behave_like_a_map(rounds in prop::collection::vec(items(), 1..8)) {
            let pages = MemoryPages::default();
            let (tree, mut root, mut model) = (BTree(&pages), Page::EMPTY, BTreeMap::new());
            for items in rounds {
                root = set_all(&tree, root, items.clone());
                model.extend(items);
                let mut rank = 0;
                for (key, value) in &model {
                    prop_assert_eq!(tree.search(&root, key).unwrap(), (rank, value.clone()));
                    rank += u64::from(value.is_some());
                }
                prop_assert_eq!(count(&root), rank);
            }
            set_all(&tree, root, model.into_keys().map(|key| (key, None)).collect());
            prop_assert!(pages.pages.borrow().is_empty(), "pages were leaked");
        }

        #[test]
        fn a_tree_behaves_like_a_vector(is_list: bool, changes in prop::collection::vec(change(), 0..800)) {
            let pages = MemoryPages::default();
            let (tree, mut root, mut model) = (BTree(&pages), Page::EMPTY, Vec::<Entry>::new());
            for change in changes {
                match change {
                    Change::Put { key, value, position } => {
                        let key = if is_list { Vec::new() } else { key };
                        let mut found = Err(position % (model.len() + 1));
                        if !is_list {
                            found = model.binary_search_by(|entry| entry.key[..].cmp(&key));
                            let (rank, old) = tree.search(&root, &key).unwrap();
                            prop_assert_eq!(rank as usize, found.unwrap_or_else(|rank| rank));
                            prop_assert_eq!(old, found.ok().map(|rank| model[rank].value.clone()));
                        }
                        let rank = found.unwrap_or_else(|rank| rank);
                        let end = rank + usize::from(found.is_ok());
                        root = tree.put(&root, rank as u64..end as u64, &[(&key, &value)]).unwrap();
                        let entry = Entry { key: key.into(), value: value.into() };
                        model.splice(rank..end, [entry]);
                    }
                    Change::Remove { .. } if model.is_empty() => {}
                    Change::Remove { position, count } => {
                        let start = position % model.len();
                        let end = model.len().min(start + count);
                        root = tree.remove(&root, start as u64..end as u64).unwrap();
                        model.drain(start..end);
                    }
                }
                prop_assert_eq!(count(&root), model.len() as u64);
            }
            for (rank, expected) in (0..).zip(&model) {
                let found = tree.leaf_with_rank(&root, rank).unwrap().entry(rank);
                prop_assert_eq!(found.as_ref(), Some(expected));
            }
            tree.remove(&root, 0..model.len() as u64).unwrap();
            prop_assert!(pages.pages.borrow().is_empty(), "pages were leaked");
        }
    }
}
