//! Creates the files of a group that starts from a snapshot instead of an empty log. This is used to restore a
//! backup.
//!
//! ```text
//! snapshots/<index>-<id>.snap    the initial state
//! log/                           no entries, starts after the snapshot; a vote in the snapshot's term
//! ```
//!
//! The node has no store yet, so it installs the snapshot when it starts. New entries continue after the index of the
//! snapshot, so no index is used twice.

use std::path::{Path, PathBuf};
use std::sync::mpsc;

use elastickv_fsm::{MembershipRecord, SnapshotHead};
use elastickv_log::{Log, LogError, LogOptions, Vote};
use elastickv_sys::files::SharedFiles;
use elastickv_sys::random::SharedRandom;
use elastickv_types::{GroupId, LogId};

use crate::entry;
use crate::member::{Member, Membership};
use crate::snapshots;

/// The first segment is small, because it contains only a vote and the position at which the log starts. The size of
/// later segments doubles until it reaches the usual size.
const FIRST_SEGMENT: u64 = 16 << 10;

/// A membership record with `member` as the only voter. `id` is the log id of the membership.
pub fn single_member_record(member: &Member, id: LogId) -> MembershipRecord {
    let node = member.id();
    let membership = Membership { voters: vec![[node].into()], members: [(node, member.clone())].into() };
    MembershipRecord { id: Some(id), body: entry::encode_membership(&membership), admitted: [node].into() }
}

pub fn seed_snapshot_path(group_dir: &Path, head: &SnapshotHead, random: &SharedRandom) -> PathBuf {
    snapshots::finished_path_in(&snapshots::dir(group_dir), head, random.bytes16())
}

/// Creates an empty log that continues after `last`. The log contains a vote in the term of `last`, so the member
/// cannot take part in earlier terms.
pub fn seed_log(
    files: &SharedFiles,
    log_dir: &Path,
    group: GroupId,
    member: &Member,
    last: LogId,
) -> Result<(), LogError> {
    let options = LogOptions { first_segment_bytes: FIRST_SEGMENT, ..LogOptions::default() };
    let log = Log::open(files.clone(), log_dir, group, options)?;
    let (done, answers) = mpsc::channel();
    let answer = || {
        let done = done.clone();
        Box::new(move |result| drop(done.send(result)))
    };
    log.save_vote(Vote { term: last.term, voted_for: Some(member.id()), committed: false }, answer());
    log.purge(last, answer());
    answers.iter().take(2).collect::<Result<(), LogError>>()?;
    log.close()
}
