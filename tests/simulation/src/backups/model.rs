//! Decides which keys a backup must have at a timestamp.
//!
//! Each key is written once, and may be deleted once. A write is visible from its commit timestamp on, unless a restore
//! has undone it. After a recovery, only the writes that its report admits may be missing, and only in new backups.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use elastickv_types::Span;

/// Only the keys with this prefix are restored in place.
pub const RESTORED_PREFIX: &str = "m/";

/// A timestamp that a backup was listed with.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ListedTime {
    pub at: u64,
    /// The start of the backup.
    pub from: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub begun: u64,
    /// `None` if the outcome is unknown.
    pub commit_ts: Option<u64>,
    pub has_several_keys: bool,
}

#[derive(Debug)]
pub struct Restore {
    pub source: ListedTime,
    pub begun: u64,
    /// `None` if the outcome is unknown.
    pub commit_ts: Option<u64>,
    pub ended: u64,
}

#[derive(Debug)]
pub struct Loss {
    pub at: u64,
    pub recovered: u64,
    pub backup_until: u64,
    /// The reported ranges, each with the timestamp up to which it is complete.
    pub ranges: Vec<(Span, u64)>,
}

/// The keys with a prefix that a backup has, or that a restore has brought back.
#[derive(Debug)]
pub struct Observation {
    pub time: ListedTime,
    pub prefix: &'static str,
    pub keys: BTreeSet<Bytes>,
}

#[derive(Debug, Default)]
pub struct History {
    pub puts: BTreeMap<Bytes, Write>,
    pub deletes: BTreeMap<Bytes, Write>,
    pub restores: Vec<Restore>,
    pub losses: Vec<Loss>,
    pub listed: BTreeSet<ListedTime>,
    pub observations: Vec<Observation>,
}

impl History {
    /// Returns the number of keys whose presence was certain, or the first violation.
    pub fn check(&self) -> Result<u64, String> {
        let mut certain = 0;
        for Observation { time, prefix, keys } in &self.observations {
            for (key, put) in self.puts.iter().filter(|(key, _)| key.starts_with(prefix.as_bytes())) {
                let is_visible = |write| self.is_visible(key, write, *time, &self.restores);
                let delete = self.deletes.get(key);
                let must_exist = match (is_visible(put), delete.map_or(Some(false), is_visible)) {
                    (Some(false), _) | (_, Some(true)) => false,
                    (Some(true), Some(false)) => true,
                    _ => continue,
                };
                if keys.contains(key) != must_exist {
                    let verdict = if must_exist { "lacks" } else { "has" };
                    let Self { restores, losses, .. } = self;
                    return Err(format!(
                        "wrong keys in a restore: {time:?} {verdict} {key:?}; {put:?}, {delete:?}, {restores:?}, {losses:?}"
                    ));
                }
                certain += 1;
            }
        }
        Ok(certain)
    }

    /// `None` if both are correct.
    fn is_visible(&self, key: &[u8], write: &Write, time: ListedTime, restores: &[Restore]) -> Option<bool> {
        let commit_ts = write.commit_ts?;
        if commit_ts > time.at {
            return Some(false);
        }
        let mut losses = self.losses.iter().filter(|loss| loss.at < time.from);
        let Some((restore, earlier)) =
            restores.split_last().filter(|_| key.starts_with(RESTORED_PREFIX.as_bytes()))
        else {
            return (!losses.any(|loss| loss.may_include(key, write))).then_some(true);
        };
        let without = self.is_visible(key, write, time, earlier);
        if time.at < restore.commit_ts.unwrap_or(restore.begun)
            || commit_ts > restore.commit_ts.unwrap_or(restore.ended)
        {
            return without;
        }
        let may_be_lost =
            losses.any(|loss| restore.begun < loss.recovered && restore.ended > loss.backup_until);
        let is_certain = restore.commit_ts.is_some() && restore.ended <= time.at && !may_be_lost;
        self.is_visible(key, write, restore.source, earlier)
            .filter(|with| is_certain || Some(*with) == without)
    }
}

impl Loss {
    fn may_include(&self, key: &[u8], write: &Write) -> bool {
        let is_reported = |(span, complete_up_to): &(Span, u64)| {
            write.has_several_keys || (span.keys().contains(key) && write.commit_ts > Some(*complete_up_to))
        };
        write.begun <= self.at
            && write.commit_ts > Some(self.backup_until)
            && self.ranges.iter().any(is_reported)
    }
}
