//! Errors about backups, restores and recoveries. A target is the bucket or the directory that holds the backups.

super::entries! {
    BadTarget 2201 Usage {
        title: "the target or the schedule of backups is invalid",
        state: "nothing was changed",
        hint: "{cli} backup --help   # shows the forms of a target",
        story: "A target is s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, file:///PATH, or a \
                directory of this machine. Write ./NAME for a directory whose name contains a colon. The message does \
                not repeat an invalid URL, because it may contain a secret.",
    }
    TargetDenied 2202 NotPermitted {
        title: "the target of backups denies access",
        state: "no data of the cluster was changed",
        hint: "correct the credentials or the permissions on the machine that the message names",
        story: "The nodes use the credentials of their own environment, such as AWS_ACCESS_KEY_ID or the role of the \
                machine. `backup list TARGET`, `verify` and `drill` use those of your environment. Creating backups \
                needs the permissions to list, read, write and delete objects below the prefix.",
    }
    TargetMissing 2203 Usage {
        title: "the target does not exist, or has no complete backup",
        state: "nothing was changed",
        hint: "check the name; a bucket must exist, and all nodes must have mounted the same file:// directory",
        story: "The cluster creates directories and prefixes, but no buckets. A backup counts only when its full copy \
                is complete. `backup list TARGET` also shows unfinished backups.",
    }
    TargetUnavailable 2204 NotConnected {
        title: "the target of backups does not answer",
        state: "no data of the cluster was changed; an unfinished backup can be continued",
        hint: "check the endpoint, the network and the free space of the target; then run the command again",
        story: "Requests to the target have failed repeatedly. The message shows the object and the last cause. If \
                the environment has no credentials, the request for the credentials of the machine fails in this way.",
    }
    BackupIncomplete 2205 FaultFound {
        title: "an object of the backup is missing",
        state: "no data of the cluster was changed",
        hint: "copy the object back, or use an earlier time or another backup: {cli} backup list TARGET",
        story: "The backup was complete, but an object was deleted later. Check the lifecycle rules of the bucket. If \
                the object belongs to an increment, the times before that increment can still be restored.",
    }
    BackupCutShort 2206 FaultFound {
        title: "an object of the backup is truncated",
        state: "no data of the cluster was changed",
        hint: "copy the object again from the original, or use another backup: {cli} backup list TARGET",
        story: "The object is shorter than its manifest says. A copy was interrupted, or a disk was full.",
    }
    BackupAltered 2207 FaultFound {
        title: "an object of the backup was damaged, modified or replaced",
        state: "no data of the cluster was changed",
        hint: "use another copy or another backup, and find out what has changed the object",
        story: "Each object is bound to its backup and to its name. In an encrypted backup, this also detects \
                deliberate changes. A backup that is not encrypted has only checksums, which an attacker can compute.",
    }
    BackupOfAnother 2208 Refused {
        title: "the target has backups of another cluster",
        state: "nothing was changed",
        hint: "give each cluster its own prefix or directory",
        story: "A target holds the backups of one cluster, so that a restore cannot take the wrong data. A cluster \
                that was restored from a backup is a new cluster, and needs a new target. A single Redis database or \
                table can be restored only into the original cluster, an empty one, or one restored from the original.",
    }
    BackupNotEncrypted 2209 Refused {
        title: "the cluster is encrypted, but the backup is not",
        state: "nothing was changed",
        hint: "if you know that nobody has changed the backup, add --allow-unencrypted",
        story: "Anyone who can write to the target can create a backup that is not encrypted. An encrypted cluster \
                therefore restores such a backup only if you allow it.",
    }
    OutsideWindow 2210 Refused {
        title: "no backup covers this time",
        state: "nothing was changed",
        hint: "{cli} backup list   # shows the times that can be restored",
        story: "A backup covers the time from its full copy to its last increment. The most recent seconds become \
                restorable with the next increment. A backup from `backup create` covers only one instant: restore it \
                with --at newest, and perhaps --id. A time within a step of the clocks cannot be restored: use one of \
                the times in the error, or a timestamp.",
    }
    RestoreRefused 2211 Refused {
        title: "this restore is not possible",
        state: "no data of the cluster was changed",
        hint: "correct the cause in the message; for the times and a running restore, see: {cli} backup list",
        story: "Only one restore runs at a time. The data must exist at the selected time, and a name after --as must \
                be unused. Redis databases that have \
                exchanged large collections through MOVE or SWAPDB must be restored together.",
    }
    BackupCancelled 2212 Conflict {
        title: "the backup or the restore was cancelled",
        state: "a restore was undone; an unfinished backup can be continued",
        hint: "run the command again if you still need it",
        story: "An operator has cancelled the restore, or a second command has taken over the backup. A job that uses \
                a directory of your machine is also cancelled if its command is silent for 30 seconds.",
    }
    RestoreGoesOn 2213 StillGoing {
        title: "the command stopped waiting for a restore",
        state: "the cluster continues the restore; its keys are unavailable until it ends",
        hint: "{cli} backup list   # shows whether it still runs; to undo it: {cli} backup restore --cancel",
        story: "A restore from a URL needs no client. To wait for it again, run the same command with the --op-id that \
                it has printed. A restore from a directory of your machine is undone unless you do that within 30 \
                seconds.",
    }
    BackupFailing 2214 Warnings {
        title: "the scheduled backups fail",
        state: "recent writes are in no backup; old versions use more disk space meanwhile",
        hint: "correct the cause in the message; the cluster then continues by itself",
        story: "While backups fail, garbage collection keeps the versions that the next increment needs. It waits at \
                most for the time of `backup schedule --max-gc-hold`, and only until a disk has lost half of its free \
                space. After that, the backups have a gap, and the cluster begins with a new full copy when the target \
                works again.",
    }
    BackupOld 2215 Warnings {
        title: "the newest backup is old",
        state: "the backup lacks all later writes",
        hint: "{cli} backup schedule URL   # see also: {cli} backup list",
        story: "With a schedule, the newest restorable time should be a few intervals old at most. The first full copy \
                of a large cluster can take longer. Without a schedule, a backup counts as old after a week.",
    }
    RecoveryRefused 2216 Refused {
        title: "the cluster cannot be recovered in this way",
        state: "nothing was changed by this step",
        hint: "{cli} cluster status   # start all members that have their data, and name all others in --lost",
        story: "A recovery gives up the data of the lost members. It therefore runs only if every member that you name \
                is silent, and every other member answers. If no member is left, create a new cluster and use \
                `backup restore`.",
    }
    BackupUnverified 2217 Warnings {
        title: "a backup has not passed its verification",
        state: "its times may not be restorable; no older backup is deleted because of it",
        hint: "correct the cause in the message; to give the backup up: {cli} backup delete ID",
        story: "The cluster reads each backup at a URL back, at least daily. If the current backup is damaged, the \
                schedule begins a new one. The times before a damaged increment can still be restored. If the \
                verification is only late, raise `backup schedule --verify-rate`.",
    }
    BackupInUse 2218 Refused {
        title: "the backup is in use",
        state: "nothing was deleted",
        hint: "wait for the next full copy or the end of the restore, or run: {cli} backup schedule --off",
        story: "A backup cannot be deleted while the schedule adds increments to it, while a restore reads it, or \
                during a recovery.",
    }
    DrillInconclusive 2219 Partial {
        title: "the drill has compared nothing",
        state: "the restore has run, but its result is unknown",
        hint: "run the drill without --at, with access to the cluster of the backup",
        story: "A drill compares the restored values with those of the running cluster at the same time. The cluster \
                keeps old versions only for its --gc-retention. Without it, only the time of a full copy has a digest.",
    }
    RetentionPaused 2220 Warnings {
        title: "the schedule deletes no backups until you confirm it",
        state: "new backups are written, so the target grows",
        hint: "check the target and the periods in `backup list`, and then run: {cli} backup schedule",
        story: "The cluster was recovered, or started from copied disks. It may have lost a change of --keep. If it is \
                a copy of a running cluster, give it another target.",
    }
    NoBackups 2221 Warnings {
        title: "the cluster has no backups",
        state: "deleted data cannot be restored, and data is lost if a majority of the disks fails",
        hint: "{cli} backup schedule URL   # or, if you need none: {cli} backup schedule --off --not-needed",
        story: "Replicas do not protect against mistakes. `doctor` warns if a production cluster has no schedule and \
                knows no backup. A cluster counts as production if it uses TLS, or if it has several members with \
                addresses other than loopback. The cluster stores --not-needed until you set a schedule.",
    }
}
