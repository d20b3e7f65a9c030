//! Asks the groups of a bucket for their parts of a listing, in parallel and at one timestamp, and merges them (ADR 97).

use std::collections::BTreeMap;

use elastickv_aws::Mode;
use elastickv_types::Span;
use futures_util::future::try_join_all;

use crate::error::Result;
use crate::service::S3Service;
use crate::storage::{List, ListPage, ListShards, Marker, ShardId};

/// A group is first asked for its share of a page, plus this many entries.
const EXTRA_ENTRIES: usize = 64;

impl S3Service {
    pub(crate) async fn list_page(&self, list: List) -> Result<ListPage> {
        let catalog = self.port.store.groups().catalog();
        let mut by_group = BTreeMap::<_, Vec<ShardId>>::new();
        for shard in list.bucket.shards() {
            by_group.entry(catalog.range_of(&shard.partition()).group).or_default().push(shard);
        }
        let mode = match by_group.len() {
            1 => Mode::Read,
            _ => Mode::ReadAt(
                self.port
                    .store
                    .kv()
                    .timestamp_for(&[Span::with_prefix(&list.bucket.shards_prefix())])
                    .await?,
            ),
        };
        let parts = Vec::from_iter(by_group.into_values());
        // A common prefix can be in all groups, and the versions of a key are all in one.
        if parts.len() > 1 && list.delimiter.is_empty() {
            let page = self.ask_groups(&list, &parts, mode, EXTRA_ENTRIES).await?;
            if page.next.is_none() || page.entries.len() == list.limit {
                return Ok(page);
            }
        }
        self.ask_groups(&list, &parts, mode, list.limit).await
    }

    async fn ask_groups(
        &self,
        list: &List,
        parts: &[Vec<ShardId>],
        mode: Mode,
        extra_entries: usize,
    ) -> Result<ListPage> {
        let pages = parts.iter().map(|shards| {
            let share = list.limit * shards.len() / list.bucket.shards().count();
            let list = List { limit: list.limit.min(share + extra_entries), ..list.clone() };
            self.commands.run(ListShards { list, shards: shards.clone() }, mode)
        });
        Ok(merge(try_join_all(pages).await?, list.limit))
    }
}

/// The result ends where the first of the pages ends, because its group may have more entries after that.
fn merge(pages: Vec<ListPage>, limit: usize) -> ListPage {
    let next =
        pages.iter().filter_map(|page| page.next.clone()).min_by(|left, right| left.key.cmp(&right.key));
    let mut all = Vec::new();
    for ListPage { entries, prefixes, .. } in pages {
        all.extend(entries.into_iter().map(|(key, entry)| (key, Some(entry))));
        all.extend(prefixes.into_iter().map(|prefix| (prefix, None)));
    }
    all.retain(|(key, _)| next.as_ref().is_none_or(|end| *key <= end.key));
    // The sort is stable, so the versions of a key keep their order.
    all.sort_by(|(left, _), (right, _)| left.cmp(right));
    all.dedup_by(|(later, entry), (earlier, _)| entry.is_none() && later == earlier);

    let mut page = ListPage { next, ..ListPage::default() };
    if all.len() > limit {
        all.truncate(limit);
        page.next = all.last().map(|(key, entry)| match entry {
            Some(entry) => entry.marker(key),
            None => Marker { key: key.clone(), ..Marker::default() },
        });
    }
    for (key, entry) in all {
        match entry {
            Some(entry) => page.entries.push((key, entry)),
            None => page.prefixes.push(key),
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_page_ends_with_its_shortest_part_or_at_its_limit() {
        let page = |prefixes: &str, next: Option<&str>| ListPage {
            entries: Vec::new(),
            prefixes: prefixes.chars().map(String::from).collect(),
            next: next.map(|key| Marker { key: key.to_owned(), ..Marker::default() }),
        };
        let merged = |next, limit| {
            let all = merge(vec![page("ace", None), page("abd", next)], limit);
            (all.prefixes.concat(), all.next.unwrap_or_default().key)
        };
        assert_eq!(merged(None, 5), ("abcde".into(), String::new()));
        assert_eq!(merged(Some("d"), 5), ("abcd".into(), "d".into()));
        assert_eq!(merged(Some("d"), 3), ("abc".into(), "c".into()));
    }
}
