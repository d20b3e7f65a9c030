//! The last phase of a rewrite job on one node. It erases the old copies of the rewritten data.
//!
//! The store is erased first, because that takes the longest. The log is erased next. This step may have to wait until
//! another member has received the entries, or until the disk has space.
//!
//! A retry does not erase the store a second time, unless the rows were rewritten again. That happens in a new job,
//! after a key rotation, or after a snapshot has replaced the rows.

use std::future::Future;
use std::time::Duration;

use elastickv_consensus::{EraseError, RewriteProgress};
use elastickv_fsm::{Generation, RewriteJob};
use elastickv_sys::failpoint;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task::in_place;
use elastickv_types::{KeyId, OperationId};

use super::{LocalRewriter, POLL_INTERVAL, should_continue};

/// A file may have been written while the key changed. If it stays, it is damaged, and must not block the job.
const MAX_REPETITIONS: u32 = 3;

/// The data to erase. Work stops if the job is paused or cancelled.
pub(super) trait ErasableData {
    fn erase_store(&self, job: OperationId) -> impl Future<Output = Result<(), EraseError>> + Send;
    /// Erases the log. Returns `true` if the log is now free of plaintext user entries.
    fn erase_log(&self) -> impl Future<Output = Result<bool, EraseError>> + Send;
    fn erase_leftovers(&self) -> impl Future<Output = Result<Vec<String>, EraseError>> + Send;
    /// The number of files that are not encrypted with the current key.
    fn count_outdated_files(&self) -> impl Future<Output = Result<u64, EraseError>> + Send;
    fn is_cut_over(&self) -> bool;
    fn should_continue(&self, job: OperationId) -> bool;
}

impl ErasableData for LocalRewriter {
    async fn erase_store(&self, job: OperationId) -> Result<(), EraseError> {
        let control = self.node.control.clone();
        self.group.erase_store(move || should_continue(&control, job)).await
    }

    async fn erase_log(&self) -> Result<bool, EraseError> {
        self.group.erase_log().await
    }

    async fn erase_leftovers(&self) -> Result<Vec<String>, EraseError> {
        // A finished job runs again after each installed snapshot, and so also after a rebuild.
        self.group.erase_leftovers(self.job().is_some_and(|job| job.phase.is_over())).await
    }

    async fn count_outdated_files(&self) -> Result<u64, EraseError> {
        Ok(self.group.count_files().await?.map_or(0, |counts| counts.outdated()))
    }

    fn is_cut_over(&self) -> bool {
        self.group.applied().state.raft.cutover.is_some()
    }

    fn should_continue(&self, job: OperationId) -> bool {
        should_continue(&self.node.control, job)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Erased {
    Everything {
        /// The log contains no plaintext user entries.
        log_encrypted: bool,
    },
    /// The job was paused or cancelled, or files with an older key are left. The next step continues.
    NotYet,
}

/// Identifies a rewrite of all rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RewritePass {
    job: OperationId,
    generation: Generation,
    under: KeyId,
}

impl From<&RewriteProgress> for RewritePass {
    fn from(at: &RewriteProgress) -> Self {
        Self { job: at.job, generation: at.generation, under: at.under }
    }
}

/// Which data was erased already.
#[derive(Default)]
pub(super) struct Erasing {
    store: Option<RewritePass>,
    /// How often the erasure was repeated, because files with an older key were left.
    repetitions: u32,
}

impl Erasing {
    /// Records that the store is already erased. A compaction does this while it encrypts the rows.
    pub(super) fn store_is_erased(&mut self, pass: RewritePass) {
        self.store = Some(pass);
    }

    /// Erases the store, the log and leftover files. If log encryption is on, the log is erased repeatedly until it has
    /// no plaintext user entries. Otherwise the log is erased only once, because new entries are still plaintext.
    pub(super) async fn erase(
        &mut self,
        data: &impl ErasableData,
        pass: RewritePass,
        set_activity: impl Fn(&'static str),
    ) -> Result<Erased, EraseError> {
        let job = pass.job;
        if self.store != Some(pass) {
            set_activity("erasing the store");
            failpoint!(EraseDue);
            match data.erase_store(job).await {
                Err(error) if error.is_cancelled() => return Ok(Erased::NotYet),
                erased => erased?,
            }
            self.store = Some(pass);
            failpoint!(StoreErased);
        }
        set_activity("erasing the log");
        let log_encrypted = loop {
            if !data.should_continue(job) {
                return Ok(Erased::NotYet);
            }
            let log_encrypted = data.erase_log().await?;
            if log_encrypted || !data.is_cut_over() {
                break log_encrypted;
            }
        };
        if !data.should_continue(job) {
            return Ok(Erased::NotYet);
        }
        set_activity("erasing leftovers");
        let removed = data.erase_leftovers().await?;
        if !removed.is_empty() {
            tracing::info!(removed = removed.join(", "), "removed leftover files");
        }
        let outdated = data.count_outdated_files().await?;
        if outdated > 0 && self.repetitions < MAX_REPETITIONS {
            self.store = None;
            self.repetitions += 1;
            return Ok(Erased::NotYet);
        } else if outdated > 0 {
            tracing::warn!(
                files = outdated,
                "cannot encrypt some files with the current key; they may be damaged"
            );
        }
        Ok(Erased::Everything { log_encrypted })
    }
}

impl LocalRewriter {
    pub(super) async fn erase(
        &self,
        job: &RewriteJob,
        at: RewriteProgress,
        erasing: &mut Erasing,
    ) -> Duration {
        let erased = match SafetyRule::EraseAfterRewrite.is_disabled() {
            true => self.count_outdated_files().await.map(|_| Erased::Everything { log_encrypted: true }),
            false => erasing.erase(self, (&at).into(), |activity| self.set_activity(job, activity)).await,
        };
        let replica = self.group.replica();
        match erased {
            Ok(Erased::Everything { log_encrypted }) => {
                match in_place(|| replica.finish_rewrite(at, log_encrypted)) {
                    Ok(()) => {
                        tracing::info!(
                            job = %job.id(),
                            group = self.group.id().get(), log_encrypted,
                            "this node has completed its part of the rewrite"
                        );
                        Duration::ZERO
                    }
                    Err(error) => self.handle_error(job, &error),
                }
            }
            Ok(Erased::NotYet) => POLL_INTERVAL,
            Err(error) if error.is_full() => self.wait(job, "StorageFull", error),
            Err(error) => {
                tracing::warn!(%error, "cannot erase the old form of rewritten data yet");
                self.wait(job, wait_reason(&error), error)
            }
        }
    }
}

fn wait_reason(error: &EraseError) -> &'static str {
    match error {
        EraseError::Engine(elastickv_engine::EngineError::TimedOut { .. }) => "OpenReads",
        EraseError::NotPurged { .. } => "LogHeld",
        _ => "Fault",
    }
}

#[cfg(test)]
mod tests {
    use elastickv_types::LogIndex;
    use parking_lot::Mutex;

    use super::*;

    /// Records the calls and returns predefined results.
    struct FakeData {
        calls: Mutex<Vec<&'static str>>,
        /// The results of erasing the log, in reverse order.
        logs: Mutex<Vec<Result<bool, EraseError>>>,
        /// The job is paused after this number of calls.
        pauses_after: usize,
        cut_over: bool,
        outdated_files: u64,
    }

    impl FakeData {
        fn with(logs: Vec<Result<bool, EraseError>>) -> Self {
            let (calls, logs) = (Mutex::default(), Mutex::new(logs));
            Self { calls, logs, pauses_after: usize::MAX, cut_over: true, outdated_files: 0 }
        }
    }

    impl ErasableData for FakeData {
        async fn erase_store(&self, job: OperationId) -> Result<(), EraseError> {
            self.calls.lock().push("store");
            let dir = "here".to_owned();
            match self.should_continue(job) {
                true => Ok(()),
                false => Err(EraseError::Engine(elastickv_engine::EngineError::Cancelled { dir })),
            }
        }

        async fn erase_log(&self) -> Result<bool, EraseError> {
            self.calls.lock().push("log");
            self.logs.lock().pop().unwrap()
        }

        async fn erase_leftovers(&self) -> Result<Vec<String>, EraseError> {
            self.calls.lock().push("leftovers");
            Ok(Vec::new())
        }

        async fn count_outdated_files(&self) -> Result<u64, EraseError> {
            Ok(self.outdated_files)
        }

        fn is_cut_over(&self) -> bool {
            self.cut_over
        }

        fn should_continue(&self, _: OperationId) -> bool {
            self.calls.lock().len() < self.pauses_after
        }
    }

    fn not_purged() -> Result<bool, EraseError> {
        Err(EraseError::NotPurged { first: LogIndex::new(1), end: LogIndex::new(9) })
    }

    fn pass(number: u8, generation: u64, under: u32) -> RewritePass {
        let (job, under) = (OperationId::from_bytes([number; 16]), KeyId::from_u32(under).unwrap());
        RewritePass { job, generation: Generation::from_u64(generation), under }
    }

    async fn erase(erasing: &mut Erasing, data: &FakeData, pass: RewritePass) -> Option<Erased> {
        erasing.erase(data, pass, |_| {}).await.ok()
    }

    #[tokio::test]
    async fn the_store_is_erased_only_once_while_the_job_waits_for_a_log_purge() {
        let (mut erasing, done) = (Erasing::default(), Some(Erased::Everything { log_encrypted: true }));
        let data = FakeData::with(vec![Ok(true), not_purged(), not_purged()]);
        assert_eq!(erase(&mut erasing, &data, pass(1, 4, 9)).await, None);
        assert_eq!(erase(&mut erasing, &data, pass(1, 4, 9)).await, None);
        assert_eq!(erase(&mut erasing, &data, pass(1, 4, 9)).await, done);
        assert_eq!(data.calls.into_inner(), ["store", "log", "log", "log", "leftovers"]);
        // The store is erased again for a new generation, another key or another job.
        for other in [pass(1, 5, 9), pass(1, 5, 10), pass(2, 5, 10)] {
            let data = FakeData::with(vec![Ok(true)]);
            assert_eq!(erase(&mut erasing, &data, other).await, done);
            assert_eq!(data.calls.into_inner(), ["store", "log", "leftovers"]);
        }
    }

    #[tokio::test]
    async fn files_with_an_older_key_repeat_the_erasure_a_few_times() {
        let mut erasing = Erasing::default();
        let data = FakeData { outdated_files: 1, ..FakeData::with((0..4).map(|_| Ok(true)).collect()) };
        for _ in 0..MAX_REPETITIONS {
            assert_eq!(erase(&mut erasing, &data, pass(1, 4, 9)).await, Some(Erased::NotYet));
        }
        let done = Some(Erased::Everything { log_encrypted: true });
        assert_eq!(erase(&mut erasing, &data, pass(1, 4, 9)).await, done);
        assert_eq!(data.calls.into_inner(), ["store", "log", "leftovers"].repeat(4));
    }

    /// Each run of the loop pauses the job after a different call.
    #[tokio::test]
    async fn a_paused_job_is_not_done_and_continues_where_it_stopped() {
        for pauses_after in 0..=3 {
            let mut erasing = Erasing::default();
            let data = FakeData { pauses_after, ..FakeData::with(vec![Ok(true), Ok(false)]) };
            let paused = erase(&mut erasing, &data, pass(1, 4, 9)).await;
            assert_eq!(paused, Some(Erased::NotYet), "after {pauses_after}");
            assert!(data.calls.into_inner().len() <= pauses_after.max(1), "no stop after {pauses_after}");
            let data = FakeData::with(vec![Ok(true)]);
            let done = Some(Erased::Everything { log_encrypted: true });
            assert_eq!(erase(&mut erasing, &data, pass(1, 4, 9)).await, done);
            assert_eq!(data.calls.into_inner().contains(&"store"), pauses_after <= 1);
        }
    }

    #[tokio::test]
    async fn erasing_finishes_with_a_plaintext_log_if_there_is_no_raft_cutover() {
        let data = FakeData { cut_over: false, ..FakeData::with(vec![Ok(false)]) };
        let ended = erase(&mut Erasing::default(), &data, pass(1, 4, 9)).await;
        assert_eq!(ended, Some(Erased::Everything { log_encrypted: false }));
    }
}
