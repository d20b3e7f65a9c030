//! Remembers the *gaps* of a tree: ranges in which a reader has found nothing of use (ADR 83).
//!
//! A consumer of a queue reads its first rows and deletes them. Without gaps, each read would step over all deleted
//! rows again. A put shortens the gap that contains it. All bounds are prefixes, so no gap ends within the versions of
//! a key.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use lsm_tree::SeqNo;

use crate::split_suffix;

const MAX_GAPS: usize = 1024;
/// A gap grows in steps. A reader that is too old for the last step can still use an earlier one.
const MAX_STEPS: usize = 8;
const MAX_RECENT_PUTS: usize = 4096;
/// Gaps with longer bounds are ignored. So the first bytes of a put suffice to compare it with all bounds.
const MAX_BOUND_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct Gaps {
    /// The steps of each gap by its start, oldest first. Gaps do not overlap.
    gaps: BTreeMap<Bytes, VecDeque<GapStep>>,
    /// A reader reports a gap after it has opened its view. So it may have missed some of these puts.
    recent_puts: VecDeque<(SeqNo, Bytes)>,
    /// `recent_puts` has all puts from this sequence number on. They are recorded only after the first report.
    complete_from: Option<SeqNo>,
}

/// Readers with at least this view and this time can skip the keys up to `end`.
#[derive(Clone)]
pub(super) struct GapStep {
    pub(super) end: Bytes,
    pub(super) view: SeqNo,
    pub(super) time: u64,
}

impl Gaps {
    /// Must be called before a view can see the put.
    pub(super) fn record_put(&mut self, key: &[u8], sequence: SeqNo) {
        let Some(complete_from) = &mut self.complete_from else { return };
        let prefix = split_suffix(key).0;
        let prefix = Bytes::copy_from_slice(prefix.get(..MAX_BOUND_BYTES).unwrap_or(prefix));
        if let Some((_, steps)) = self.gaps.range_mut::<Bytes, _>(..=&prefix).next_back() {
            steps.iter_mut().filter(|step| step.end > prefix).for_each(|step| step.end = prefix.clone());
        }
        self.recent_puts.push_back((sequence, prefix));
        if self.recent_puts.len() > MAX_RECENT_PUTS
            && let Some((forgotten, _)) = self.recent_puts.pop_front()
        {
            *complete_from = forgotten + 1;
        }
    }

    pub(super) fn end_of_gap(&self, start: &[u8], view: SeqNo, time: u64) -> Option<Bytes> {
        let (_, steps) = self.gaps.range::<[u8], _>((Unbounded, Included(start))).next_back()?;
        let step = steps.iter().rfind(|step| step.view <= view && step.time <= time)?;
        (step.end > start).then(|| step.end.clone())
    }

    /// `next_sequence` is the sequence number of the next put.
    pub(super) fn add(&mut self, start: Bytes, mut step: GapStep, next_sequence: SeqNo) {
        let is_long = start.len().max(step.end.len()) > MAX_BOUND_BYTES;
        if is_long || step.view < *self.complete_from.get_or_insert(next_sequence) {
            return;
        }
        let missed = self.recent_puts.iter().rev().take_while(|(sequence, _)| *sequence >= step.view);
        let within = missed.map(|(_, prefix)| prefix).filter(|prefix| **prefix >= start);
        step.end = within.fold(&step.end, Ord::min).clone();
        let before = self.gaps.range::<Bytes, _>(..=&start).next_back();
        let start = match before.and_then(|(its_start, steps)| Some((its_start, steps.back()?))) {
            _ if step.end <= start => return,
            Some((_, last)) if last.end >= step.end => return,
            Some((its_start, last)) if last.end >= start => {
                (step.view, step.time) = (step.view.max(last.view), step.time.max(last.time));
                its_start.clone()
            }
            _ => start,
        };
        self.gaps
            .extract_if((Excluded(start.clone()), Excluded(step.end.clone())), |_, _| true)
            .for_each(drop);
        let steps = self.gaps.entry(start).or_default();
        steps.push_back(step);
        steps.drain(..steps.len().saturating_sub(MAX_STEPS));
        if self.gaps.len() > MAX_GAPS {
            let oldest = self.gaps.iter().min_by_key(|(_, steps)| steps.back().map(|last| last.view));
            oldest.map(|(start, _)| start.clone()).and_then(|start| self.gaps.remove(&start));
        }
    }
}
