//! Compares the rows of this replica with those of the voters (ADR 109).
//!
//! Each replica checks itself. A pass goes through its keys in *parts*. The replica hashes the values of a part at one
//! timestamp, and asks the voters to do the same. If a majority agrees on another digest, the replica is
//! [rebuilt](super::rebuild). Without such a majority, the difference is reported, and the replica sends no copies.
//!
//! A start begins a new pass, because the files may have been changed while the node was stopped.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use elastickv_mvcc::{RowError, RowReader};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task;
use elastickv_sys::worker::WorkerError;
use elastickv_types::{FullNodeId, LogIndex, NodeName, Span, Timestamp};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::GroupHandle;
use super::copy::{CopyRequest, CopyResponse};
use crate::member::{Member, Membership};
use crate::replica::ReadView;

const PART_BYTES: usize = 1 << 20;
/// A part can take long, because it may have any amount of garbage.
const CALL_TIMEOUT: Duration = Duration::from_mins(2);
/// How long a voter may need to apply the entries that the asking replica has applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// If the other voter of a dispute stops answering for this long, the replica sends copies again. So the operator can
/// decide a dispute by stopping a member.
const DISPUTE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time without a verdict, the worker fails. A forged state can prevent all verdicts.
const VERDICT_TIMEOUT: Duration = Duration::from_mins(10);

#[derive(Clone, Debug)]
pub struct ComparisonSchedule {
    /// How many bytes per second a node hashes for all comparisons. `None` disables them.
    pub rate: Option<NonZeroU64>,
    /// The pause between two passes.
    pub interval: Duration,
    /// The replicas of a node hold this lock during their pauses, so that they share the rate.
    pub pacing: Arc<tokio::sync::Mutex<()>>,
}

/// What the comparisons have found since the start of the replica.
#[derive(Clone, Debug, Default)]
pub struct ComparisonFindings {
    /// When the last pass has ended.
    pub ended_ms: Option<u64>,
    /// The voters whose rows differ from those of this replica, while no majority decides who is right.
    pub differs_from: Vec<NodeName>,
    /// How often a majority had other rows than this replica.
    pub rebuilds: u64,
}

#[derive(Debug, Default)]
pub(super) struct ComparisonState {
    findings: ComparisonFindings,
    /// Whether another replica may be rebuilt from these rows.
    is_trusted: bool,
    /// Another replica waits for that, so the pass does not pause.
    is_urgent: bool,
}

/// Asks for the digest of the part that begins at `start`.
#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
pub struct PartRequest {
    /// After this entry, no commit has a timestamp up to `at`.
    applied: LogIndex,
    at: Timestamp,
    #[debug(skip)]
    start: Bytes,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("PartDigest")]
pub struct PartDigest {
    hash: Bytes,
    /// The last move or restore.
    changed: LogIndex,
    /// The start of the next part.
    next: Option<Bytes>,
}

#[derive(PartialEq, Eq, Debug)]
enum Verdict {
    /// A majority has the digest of this replica.
    Confirmed {
        next: Option<Bytes>,
    },
    Outvoted,
    /// No majority agrees, and these voters have another digest than this replica.
    Undecided(Vec<FullNodeId>),
    /// Too few voters have answered.
    Unknown,
}

impl PartRequest {
    /// Returns `None` while an unsettled transaction may commit below the oldest readable timestamp.
    fn of(read: &ReadView, start: Bytes) -> Option<Self> {
        let state = &read.applied.state;
        let at = Some(state.applied_up_to()).filter(|at| *at >= state.oldest)?;
        Some(Self { applied: read.applied.last?.index, at, start })
    }

    /// Whether a later view still has the rows. Garbage collection, moves and restores change rows below `at`.
    fn fits(&self, read: &ReadView) -> bool {
        let state = &read.applied.state;
        state.oldest <= self.at && state.ownership.changed <= self.applied
    }

    async fn digest(&self, read: ReadView) -> Option<Result<PartDigest, RowError>> {
        let Self { at, start, .. } = self.clone();
        let hash = move || {
            let ReadView { view, rows, cipher, applied, .. } = &read;
            let rest = applied.state.ownership.owned.intersection(&Span { start, ..Span::ALL }.into());
            // With `oldest` at the same timestamp, the digest covers only the version that a reader sees.
            let reader = RowReader { view: &**view, keyspace: rows, cipher: &**cipher, oldest: at };
            let (digest, next) = reader.digest_of_first(&rest, at, PART_BYTES)?;
            let changed = applied.state.ownership.changed;
            Ok(PartDigest { hash: Bytes::copy_from_slice(&digest.hash), changed, next })
        };
        task::blocking(hash).await.ok()
    }
}

/// `own` is `None` if a row of this replica is not authentic. `answers` are those of the other voters.
fn judge(
    membership: &Membership,
    me: FullNodeId,
    own: Option<&PartDigest>,
    answers: &[(FullNodeId, PartDigest)],
) -> Verdict {
    let has_majority = |digest: &PartDigest| {
        let agrees = |voter: &&FullNodeId| {
            (**voter == me && own == Some(digest))
                || answers.iter().any(|(node, answer)| node == *voter && answer == digest)
        };
        membership.voters.iter().all(|voters| voters.iter().filter(agrees).count() > voters.len() / 2)
    };
    if let Some(own) = own.filter(|own| has_majority(own)) {
        return Verdict::Confirmed { next: own.next.clone() };
    }
    if answers.iter().any(|(_, answer)| has_majority(answer)) {
        return Verdict::Outvoted;
    }
    let differing = answers.iter().filter(|(_, answer)| own != Some(answer));
    let differing = Vec::from_iter(differing.map(|(node, _)| *node));
    if differing.is_empty() { Verdict::Unknown } else { Verdict::Undecided(differing) }
}

impl GroupHandle {
    pub fn comparison_findings(&self) -> ComparisonFindings {
        self.inner.comparison.lock().findings.clone()
    }

    /// Whether a majority has confirmed all rows since the start. If not, the pass continues at full speed.
    pub(super) fn confirm_rows_soon(&self) -> bool {
        let mut state = self.inner.comparison.lock();
        let is_trusted = state.is_trusted || self.replica().has_one_voter();
        state.is_urgent = !is_trusted;
        is_trusted
    }

    pub async fn compare_regularly(self, schedule: ComparisonSchedule) {
        let Some(rate) = schedule.rate.filter(|_| !SafetyRule::ReplicaComparison.is_disabled()) else {
            self.inner.comparison.lock().is_trusted = true;
            return;
        };
        loop {
            self.compare_all_parts(rate, &schedule.pacing).await;
            {
                let mut state = self.inner.comparison.lock();
                state.is_trusted = true;
                state.is_urgent = false;
            }
            sleep(schedule.interval).await;
        }
    }

    async fn compare_all_parts(&self, rate: NonZeroU64, pacing: &tokio::sync::Mutex<()>) {
        let worker = self.worker("comparison");
        let mut start = Bytes::new();
        let mut last_verdict = Instant::now();
        loop {
            let membership = self.status().membership;
            let verdict = self.compare_part(&membership, start.clone()).await;
            self.record_verdict(&membership, &verdict);
            if verdict != Verdict::Unknown {
                last_verdict = Instant::now();
            }
            worker.record_round(self.check_silence(last_verdict.elapsed()));
            match verdict {
                Verdict::Confirmed { next: None } => return,
                Verdict::Confirmed { next: Some(next) } => {
                    start = next;
                    let is_urgent = self.inner.comparison.lock().is_urgent;
                    if !is_urgent {
                        // Each voter also hashes the parts of all other members.
                        let bytes = PART_BYTES * membership.members.len();
                        let _turn = pacing.lock().await;
                        sleep(Duration::from_secs_f64(bytes as f64 / rate.get() as f64)).await;
                    }
                }
                // The next pass checks the new rows. If a bug causes the difference, the pause limits its cost.
                Verdict::Outvoted => return self.rebuild(start).await,
                Verdict::Undecided(_) | Verdict::Unknown => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// `silence` is the time since the last verdict.
    fn check_silence(&self, silence: Duration) -> Result<(), WorkerError> {
        if silence >= DISPUTE_TIMEOUT {
            self.replica().is_disputed.store(false, Ordering::SeqCst);
        }
        if silence < VERDICT_TIMEOUT || self.replica().has_one_voter() || self.applied().last.is_none() {
            return Ok(());
        }
        Err(WorkerError::permanent(
            "cannot compare the data with that of a majority; run `elastickv-admin cluster digest`",
        ))
    }

    async fn compare_part(&self, membership: &Membership, start: Bytes) -> Verdict {
        let is_other_voter = |member: &&Member| member.id() != self.me() && membership.is_voter(member.id());
        let voters = Vec::from_iter(membership.members.values().filter(is_other_voter));
        if voters.is_empty() {
            return Verdict::Unknown;
        }
        let Ok(read) = self.stale_view() else { return Verdict::Unknown };
        let Some(request) = PartRequest::of(&read, start) else { return Verdict::Unknown };
        let answers = join_all(voters.into_iter().map(|voter| self.ask_for_digest(voter, request.clone())));
        let (own, answers) = tokio::join!(request.digest(read), answers);
        let own = match own {
            Some(Ok(own)) => Some(own),
            // The repair takes care of lost rows.
            Some(Err(error)) if error.is_damage() && !matches!(error, RowError::Lost) => None,
            Some(Err(_)) | None => return Verdict::Unknown,
        };
        judge(membership, self.me(), own.as_ref(), &Vec::from_iter(answers.into_iter().flatten()))
    }

    async fn ask_for_digest(&self, voter: &Member, request: PartRequest) -> Option<(FullNodeId, PartDigest)> {
        match self.inner.transport.copy(self.id(), voter, CopyRequest::Digest(request), CALL_TIMEOUT).await {
            Ok(CopyResponse::Digest(digest)) => Some((voter.id(), digest)),
            _ => None,
        }
    }

    /// Returns `None` if this replica does not know the digest. An outvoted replica answers too, because its other
    /// parts may decide about another replica.
    pub(super) async fn digest_for_member(&self, request: PartRequest) -> Option<PartDigest> {
        timeout(APPLY_TIMEOUT, self.wait_applied(request.applied)).await.ok()?.ok()?;
        let read = task::in_place(|| self.replica().read_view()).ok()?;
        if self.replica().lacks_rows() || !request.fits(&read) {
            return None;
        }
        request.digest(read).await?.ok()
    }

    fn record_verdict(&self, membership: &Membership, verdict: &Verdict) {
        let differs = matches!(verdict, Verdict::Outvoted | Verdict::Undecided(_));
        // No simulation forges rows. A rebuild would hide the bug that has caused the difference.
        assert!(!(differs && task::is_simulated()), "the replicas of a group must have the same rows");
        let group = self.id().get();
        let ComparisonState { findings, is_trusted, .. } = &mut *self.inner.comparison.lock();
        *is_trusted &= !differs;
        if *verdict != Verdict::Unknown {
            self.replica().is_disputed.store(differs, Ordering::SeqCst);
        }
        match verdict {
            Verdict::Confirmed { next } => {
                findings.differs_from.clear();
                if next.is_none() {
                    findings.ended_ms = Some(self.replica().clock.unix_ms());
                }
            }
            Verdict::Outvoted => {
                tracing::error!(
                    group,
                    "the rows of this replica differ from those of a majority; rebuilding it"
                );
                findings.differs_from.clear();
                findings.rebuilds += 1;
            }
            Verdict::Undecided(voters) => {
                if findings.differs_from.is_empty() {
                    tracing::error!(
                        group,
                        "the rows of this replica differ from those of a voter; run `elastickv-admin doctor`"
                    );
                }
                let members = voters.iter().filter_map(|voter| membership.members.get(voter));
                findings.differs_from = members.map(|member| member.name.clone()).collect();
            }
            Verdict::Unknown => findings.differs_from.retain(|name| membership.by_name(name).is_some()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: usize) -> FullNodeId {
        FullNodeId::of_name(&format!("n{number}"))
    }

    /// Each letter is the digest of a node, beginning with this one. `?` has not answered, and `!` has a forged row.
    fn verdict(voters: &[&[usize]], digests: &str) -> Verdict {
        let voters = voters.iter().map(|set| set.iter().copied().map(node).collect()).collect();
        let digest = |letter: u8| {
            letter.is_ascii_lowercase().then(|| PartDigest {
                hash: vec![letter].into(),
                changed: LogIndex::new(1),
                next: None,
            })
        };
        let others = digests.bytes().enumerate().skip(1);
        let answers = Vec::from_iter(others.filter_map(|(at, letter)| Some((node(at), digest(letter)?))));
        let membership = Membership { voters, ..Membership::default() };
        judge(&membership, node(0), digest(digests.as_bytes()[0]).as_ref(), &answers)
    }

    #[test]
    fn only_a_majority_of_the_voters_confirms_or_outvotes_a_replica() {
        let confirmed = || Verdict::Confirmed { next: None };
        let undecided = |voters: &[usize]| Verdict::Undecided(voters.iter().copied().map(node).collect());
        let three: &[&[usize]] = &[&[0, 1, 2]];
        let learner: &[&[usize]] = &[&[1, 2, 3]];
        let joint: &[&[usize]] = &[&[0, 1, 2], &[0, 3, 4]];
        for (voters, digests, expected) in [
            (three, "aaa", confirmed()),
            (three, "aab", confirmed()),
            (three, "aa?", confirmed()),
            (three, "abb", Verdict::Outvoted),
            (three, "!bb", Verdict::Outvoted),
            (three, "ab?", undecided(&[1])),
            (three, "!b?", undecided(&[1])),
            (three, "abc", undecided(&[1, 2])),
            (three, "a??", Verdict::Unknown),
            (&[&[0, 1]], "ab", undecided(&[1])),
            (learner, "aa??", Verdict::Unknown),
            (learner, "aabb", Verdict::Outvoted),
            (joint, "abbaa", undecided(&[1, 2])),
            (joint, "abbbb", Verdict::Outvoted),
        ] {
            assert_eq!(verdict(voters, digests), expected, "{digests} among {voters:?}");
        }
    }
}
