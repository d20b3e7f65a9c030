//! Chooses random entries of a tree.

use std::collections::HashMap;
use std::iter::repeat_with;

use elastickv_sys::random;

use crate::args::Args;
use crate::context::Context;
use crate::error::Result;
use crate::storage::{Entry, Tree};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SampleSize {
    /// At most this many entries, all different.
    Distinct(u64),
    /// Exactly this many entries, unless there are none to choose from.
    Repeating(u64),
}

impl SampleSize {
    /// A negative count allows repetitions.
    pub fn parse(args: &mut Args<'_>) -> Result<Self> {
        Ok(match args.symmetric_integer()? {
            count @ 0.. => Self::Distinct(count.unsigned_abs()),
            count => Self::Repeating(count.unsigned_abs()),
        })
    }

    pub fn count(self) -> u64 {
        let (Self::Distinct(count) | Self::Repeating(count)) = self;
        count
    }
}

pub fn sample(context: &Context<'_>, tree: &Tree<'_>, size: SampleSize) -> Result<Vec<Entry>> {
    sample_visible(context, tree, size, tree.len()?, |_| true)
}

/// Chooses only among the `visible` entries that match `is_visible`.
pub fn sample_visible(
    context: &Context<'_>,
    tree: &Tree<'_>,
    size: SampleSize,
    visible: u64,
    is_visible: impl Fn(&Entry) -> bool,
) -> Result<Vec<Entry>> {
    let len = tree.len()?;
    let keep = |entry: &Result<Entry>| entry.as_ref().map_or(true, &is_visible);
    let read = |ranks: &mut dyn Iterator<Item = u64>| -> Result<Vec<Entry>> {
        let entries = ranks.filter_map(|rank| tree.entry_at(rank).transpose());
        entries.filter(keep).take(size.count() as usize).collect()
    };
    let read_all = || tree.entries(0..len)?.filter(keep).collect::<Result<Vec<_>>>();
    match size {
        SampleSize::Distinct(count) if count < visible => read(&mut shuffled(len)),
        SampleSize::Repeating(count) if count < visible => read(&mut repeat_with(|| random_below(len))),
        SampleSize::Distinct(_) => read_all(),
        SampleSize::Repeating(count) => choose_repeatedly(context, &read_all()?, count),
    }
}

fn choose_repeatedly(context: &Context<'_>, entries: &[Entry], count: u64) -> Result<Vec<Entry>> {
    if entries.is_empty() {
        return Ok(Vec::new());
    }
    // An excessive count fails here, before it has used any memory.
    context.storage.charge(count.min(u32::MAX.into()) as usize * size_of::<Entry>())?;
    let chosen = (0..count).filter_map(|_| entries.get(random_below(entries.len() as u64) as usize));
    chosen.map(|entry| context.storage.charge(entry.key.len()).map(|()| entry.clone())).collect()
}

/// The numbers below `len` in random order. This Fisher-Yates shuffle stores only the swapped positions, so each
/// number takes constant time and memory.
fn shuffled(len: u64) -> impl Iterator<Item = u64> {
    let mut swapped = HashMap::new();
    (0..len).rev().map(move |last| {
        let position = random_below(last + 1);
        let replacement = swapped.get(&last).copied().unwrap_or(last);
        swapped.insert(position, replacement).unwrap_or(position)
    })
}

fn random_below(limit: u64) -> u64 {
    random::fast_u64().checked_rem(limit).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shuffle_returns_each_number_once() {
        for len in [0, 1, 2, 100] {
            let mut numbers: Vec<_> = shuffled(len).collect();
            numbers.sort_unstable();
            assert!(numbers.into_iter().eq(0..len));
        }
    }
}
