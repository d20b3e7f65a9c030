//! Safety rules that a test can disable in a process, to prove that the test fails without the rule.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "testing", derive(clap::ValueEnum))]
#[repr(u8)]
pub enum SafetyRule {
    /// A new leader proposes only after it has applied the entries of its predecessors.
    LeaderReadiness,
    /// Only a confirmed leader serves linearizable reads.
    FreshReads,
    /// A leader rejects membership changes that would leave the group without a majority.
    ReconfigurationCheck,
    /// A new member accepts no entries before its first snapshot.
    FirstSnapshot,
    /// The short id of a new member must differ from the short ids of all other members.
    UniqueShortIds,
    /// A node increases the epoch in its nonces each time it starts.
    FreshEpochs,
    /// Each nonce source has a random salt.
    FreshSalts,
    /// Before a node rebuilds its store, it waits for an answer from the other members.
    MembersBeforeRebuild,
    /// A replica replaces its damaged rows with the copies of other replicas.
    RowRepair,
    /// After the rewrite of the cluster, a node accepts no plaintext row.
    NoPlaintextRows,
    /// A node with the storage envelope encrypts and authenticates its files.
    FileEncryption,
    /// The members refuse a node that has used unencrypted files after the cluster has encrypted all its files.
    NoOldFiles,
    /// A replica compares its rows with those of the voters.
    ReplicaComparison,
    /// A node keeps a file that it can delete in order to start on a full disk.
    Ballast,
    /// A node repairs a damaged log.
    LogRepair,
    /// A replica whose log has lost entries votes as if it still had them, and does not lead.
    LostEntries,
    /// A gap in a damaged log may have contained a vote.
    LostVotes,
    /// A second file says how far a log was synced, so that zeroes at its end are damage.
    SyncedEnd,

    /// A start that has met an error of the disk is repeated.
    StartRetries,
    /// A damaged log is kept, and is read again, until its replacement has all records.
    KeptLogs,
    /// A store that cannot be opened is tried again until its replacement is complete.
    KeptStores,
    /// A damaged table is kept, and is read again, until its lost values are replaced.
    KeptTables,
    /// A leader that cannot read its files steps down.
    FailingReadsStepDown,
    /// A jump of the system clock ends the read lease.
    LeaseEndsAtPause,
    /// A restore refuses a time within a step of the clocks.
    StepsInBackups,
    /// In a compaction, the newer entry of a key replaces the older one.
    CompactionOrder,
    /// A store syncs the name of a new manifest before it removes the replaced tables, or reports a checkpoint.
    ManifestSync,
    /// The rows of a large store are sent without a file.
    StreamedCopies,
    /// A follower keeps the disk space that it needs to apply the entries in its log, or the rows in a snapshot file.
    SpaceToApply,
    /// On a full disk, the log is purged even if a new snapshot does not fit.
    PurgeWhenFull,
    /// A leader with a slow disk steps down.
    SlowDiskStepDown,
    /// A node compares the speed of its disk with that of the other members.
    DiskComparison,
    /// A group counts as working only if it has committed recently.
    CommitEvidence,
    /// After a start, a node is ready only when its replicas have caught up.
    CatchUpBeforeReady,
    /// A node reports its lag, and whether its disk is slow.
    HealthEvidence,
    /// The cluster promotes learners, so that its voters stay complete and spread over the zones.
    VoterUpkeep,
    /// The leader replaces old DEKs.
    KeyPolicy,
    /// A change of the KEK erases the old wrapped DEKs from the stores.
    EraseOldWrappings,
    /// The cluster remembers that its KEK was on a disk with data.
    RememberExposedKek,
    /// The cluster deletes the unfinished backups that cannot be continued.
    DeleteAbandonedBackups,
    /// An erasure waits until garbage collection has removed the old versions.
    EraseOldVersions,
    /// Stored responses live for minutes. Tests of erasures do without this, because an erasure waits for them.
    ResponseLifetime,
    /// A rewrite encrypts rows during compaction.
    RewriteByCompaction,
    /// A rewrite erases the old copies of the rows that it has re-encrypted.
    EraseAfterRewrite,
    /// A caller must have the role that an RPC requires.
    Roles,
    /// A user needs a grant for each key, channel, table, queue and object that it uses.
    Grants,
    /// A destructive call waits until its entry is in the journal.
    EntryBeforeEffect,
    /// A settings file cannot take the login or the role `admin` from the user who applies it.
    OwnLogin,
    /// A settings file cannot bring back a secret that was replaced.
    ReplacedSecrets,
    /// One user cannot fill the journal.
    JournalShares,
    /// The token of an issuer needs the algorithm and the signature of its key, the right audience, and a future end.
    IssuerTokens,
    /// A leak of the KEK ends all temporary credentials.
    LeakEndsSessions,
    /// The protocols of AWS refuse a setting that promises a protection which the cluster does not give.
    EffectiveSettings,
    /// On the ordinary Redis port, `PUBSUB` and `CLIENT` cover all nodes.
    OneRedisServer,
    /// With `require-encryption`, a node accepts no write until the cluster encrypts it.
    RequiredEncryption,
    /// The memory of incomplete requests is limited.
    RequestLimits,
    /// The commit of a local transaction checks that the rows which the transaction has read are unchanged.
    LocalReadSets,
    /// The leader returns the stored response if it gets a forwarded request of an adapter again.
    StoredResponses,
    /// The leader stores its response to a repeated request even if it wrote nothing. So a delayed first attempt fails.
    RepeatFence,
    /// The executor does not use a key of its own group that a prepared transaction holds.
    PreparedKeys,
    /// A request that reads several groups is answered only after each of them has validated its reads.
    ValidatedReads,
    /// A batch that has seen uncommitted batches is answered only after their commits.
    AnswersAfterPredecessors,
    /// A batch that has seen uncommitted batches commits only if they have committed.
    CommitsAfterPredecessors,
    /// Requests across groups that conflict share one lane of the cluster. This rule protects only progress.
    SharedLane,
    /// After a conflict, a request takes turns in its groups. This rule protects only progress.
    Turns,
    /// A node that cannot reach the leader of a data group sends its calls through another replica.
    Relays,
    /// Until its keys are frozen, a move can end without its target group.
    SourceEndsMove,
    /// A group rejects reads and writes of keys that it does not serve.
    RangeOwnership,
    /// If a participant of a transaction has missed the outcome, it gets the outcome from the transaction record.
    TransactionRecord,
    /// A coordinator stages, commits or aborts a transaction only in the term in which it began the transaction.
    CoordinatorTerm,
    /// A group prepares a parallel commit only before its deadline.
    PrepareDeadline,
    /// The timestamp that a read reports is below the commits of all prepared transactions that write its keys.
    ReadsBelowPrepared,
    /// Recovery commits a staged transaction if all participants have prepared it.
    StagedRecovery,
    /// Commits are not parallel while requests wait for locks. This rule protects only speed. Tests disable it to run
    /// parallel commits under contention.
    ContentionFallback,
    /// A commit across groups first tries to need only one round of replication. This rule protects only speed.
    ParallelCommits,
    /// A request of an AWS protocol must have a valid signature.
    Signatures,
    /// The ceiling of timestamps is at most 400 ms ahead of wall time.
    ShortCeiling,
    /// Every node uses the time of the majority, and hands over its leaderships if its own clock is far from that time.
    MajorityClock,
    /// If the wall time of a node may lag, new times to live are longer by that lag.
    PossibleLag,
    /// A voter proposes no time that its monotonic clock contradicts.
    ClockSteps,
    /// A starting node takes the time of the voters that have kept running.
    RunningClocks,
    /// Retention counts only the time that the cluster has seen pass.
    ObservedRetention,
    /// Backups and exports stop delaying garbage collection before a disk is full.
    HoldsGiveWay,
    /// A resource with a quota can write only a share of the free disk space within the retention period.
    WriteBudgets,
    /// Each user has its own write budget for new resources.
    BudgetsByUser,
    /// A log that is not read blocks no thread.
    BufferedLog,
    /// All replicas download the rows of a restore, and keep them across a restart.
    DurableDownloads,
    /// A coordinator's group reports a transaction as aborted only after a majority has confirmed its leader.
    StatusWithoutLease,
    /// A node accepts Raft messages only from members.
    SenderMembership,
    /// A node accepts only node certificates of its own cluster.
    ClusterCertificates,
    /// A node refuses an old copy of the directory of a data group.
    DataGroupMarks,
    /// The DEKs are wrapped again only if all members use the same KEK.
    SameKek,
    /// A leader with a full disk transfers its leadership.
    FullDiskStepDown,
    /// Clients of gRPC cannot reach the rows of the adapters.
    ReservedKeys,
    /// A leader whose writer makes no progress transfers its leadership.
    WriterWatchdog,
    /// A user whose script cannot be stopped may run no further scripts.
    ScriptSuspension,
    /// A resource that has reached its quota accepts no more data.
    Quotas,
    /// Requests, running reads and unsent responses share one memory budget.
    MemoryBudget,
    /// The tag of an object in a backup covers its name.
    BackupObjectNames,
    /// A backup waits for the prepared transactions that may commit at or below its timestamp.
    BackupAfterPrepared,
    /// A cluster that has lost writes does not continue its backup.
    NewBackupAfterLoss,
    /// The increment after a restore has the rows that earlier increments could not read.
    DeferredBackupKeys,
    /// Increments are at least a second apart. This rule only limits costs.
    BackupInterval,
    /// Retention deletes a backup only after it has verified a newer one.
    VerifiedRetention,
    /// A recovered group serves no keys until the recovery has compared them with the backups.
    StaleKeys,
    /// A restore keeps the current access to buckets and objects.
    RestoredAccess,
    /// A node that was told of its removal sends no more log entries.
    RemovedNodeStops,
    /// A receive hides its messages for the visibility timeout.
    QueueVisibility,
    /// A delete removes its message.
    QueueDeletes,
    /// Only the first message of a FIFO group is ready for a receive.
    QueueOrder,
    /// A FIFO queue ignores a message whose deduplication id it remembers.
    QueueDeduplication,
    /// The transaction that removes a dead letter from its queue also adds it to the dead-letter queue.
    QueueDeadLetters,
    /// An S3 request must sign all its `x-amz-*` headers.
    SignedHeaders,
    /// The transaction that writes or deletes an object also checks the conditions of the request.
    ObjectConditions,
    /// A queue skips the events of a bucket that it has already got.
    EventWatermark,
    /// Events, dead letters and move tasks need the current grants of the user who has set them up.
    DeliveryGrants,
    /// Neither a request, a lifecycle rule nor a restore deletes a locked version of an object.
    ObjectLock,
    /// A download keeps the chunks of its object, and an upload keeps its own chunks.
    ChunkLeases,
    /// An upload cannot commit after the deletion of its chunks has begun.
    UploadFence,
    /// The timestamp of an object is above those of its chunks. Otherwise, a backup could contain only the object.
    ChunkOrder,
    /// Only the port for Redis Cluster clients divides a pipeline by group.
    PipelineOrder,
    // The server turns the remaining rules into parameters of its groups, its clock and its store.
    ReadValidation,
    Sessions,
    Ceiling,
    StrictlyAbove,
    Locks,
    KeyFloor,
    /// The store keeps writes in memory. Without this, it refuses every write on a full disk.
    Memtables,
}

#[cfg(feature = "testing")]
mod disabled {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::SafetyRule;

    /// One flag for each value of a `u8`.
    static DISABLED: [AtomicBool; 256] = [const { AtomicBool::new(false) }; _];

    thread_local! {
        static DISABLED_IN_THREAD: Cell<Option<SafetyRule>> = const { Cell::new(None) };
    }

    impl SafetyRule {
        #[expect(clippy::indexing_slicing, reason = "a rule is a `u8`")]
        fn flag(self) -> &'static AtomicBool {
            &DISABLED[self as usize]
        }

        pub fn disable(self) {
            self.flag().store(true, Ordering::SeqCst);
        }

        /// For tests with a single-threaded runtime. Other tests in the same process keep the rule.
        pub fn set_disabled_in_thread(self, disabled: bool) {
            DISABLED_IN_THREAD.set(disabled.then_some(self));
        }

        pub fn is_disabled(self) -> bool {
            self.flag().load(Ordering::SeqCst) || DISABLED_IN_THREAD.get() == Some(self)
        }
    }
}

#[cfg(not(feature = "testing"))]
impl SafetyRule {
    /// No rule can be disabled in a release build.
    pub const fn is_disabled(self) -> bool {
        false
    }
}
