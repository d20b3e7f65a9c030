//! Decides which snapshot of a backup provides each key (ADR 51).

use std::collections::BTreeMap;

use elastickv_fsm::Ownership;
use elastickv_types::{GroupId, Span, SpanSet};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupCoverage {
    /// Disjoint spans in key order, each with a group whose snapshot has all its versions up to the backup's timestamp.
    pub sources: Vec<(Span, GroupId)>,
    /// The keys that no snapshot provides.
    pub missing: SpanSet,
}

impl BackupCoverage {
    /// `parts` has the ownership in each snapshot. Each group must have closed the timestamp before its snapshot.
    pub fn of(parts: &BTreeMap<GroupId, &Ownership>) -> Self {
        let (mut sources, mut missing) = (Vec::new(), SpanSet::all());
        for (&group, ownership) in parts {
            let mut complete = ownership.owned.clone();
            // The target may already have written to a frozen span. If the target was still importing when it had
            // closed the timestamp, then all these writes are above the timestamp.
            if let Some(export) = &ownership.export
                && !parts.values().any(|other| other.import.as_ref() == Some(export))
            {
                complete.remove(&export.span);
            }
            for span in complete.iter() {
                let added = missing.iter().filter_map(|gap| gap.keys().intersection(span.keys()));
                sources.extend(added.map(|keys| (keys.to_span(), group)));
                missing.remove(span);
            }
        }
        sources.sort_by(|(one, _), (other, _)| one.start.cmp(&other.start));
        Self { sources, missing }
    }
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::Transfer;
    use elastickv_types::MoveId;

    use super::*;

    /// The group that provides the keys from "m", while they move from group 1 to group 2.
    fn provider(source: &Ownership, target: &Ownership) -> Option<u64> {
        let coverage =
            BackupCoverage::of(&[(GroupId::CONTROL, source), (GroupId::CONTROL.next(), target)].into());
        let mut providers = coverage.sources.iter().filter(|(span, _)| span.keys().contains(b"x"));
        let provider = providers.next().map(|(_, group)| group.get());
        assert!(providers.next().is_none());
        assert_eq!(coverage.missing.is_empty(), provider.is_some());
        provider
    }

    #[test]
    fn a_moving_span_comes_from_a_snapshot_with_all_its_versions() {
        let span = Span { start: "m".into(), ..Span::ALL };
        let transfer = Some(Transfer { id: MoveId::new(7), span: span.clone() });
        let (serving, idle) = (Ownership::default(), Ownership::initial(GroupId::CONTROL.next()));
        let frozen = Ownership { export: transfer.clone(), ..serving.clone() };
        let importing = Ownership { import: transfer, ..idle.clone() };
        let (mut exported, mut adopted) = (serving.clone(), idle.clone());
        exported.owned.remove(&span);
        adopted.owned.insert(&span);
        let providers = |source| [&idle, &importing, &adopted].map(|target| provider(source, target));
        assert_eq!(providers(&serving), [Some(1), Some(1), Some(1)]);
        assert_eq!(providers(&frozen), [None, Some(1), Some(2)]);
        assert_eq!(providers(&exported), [None, None, Some(2)]);
    }
}
