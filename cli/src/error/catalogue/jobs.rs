//! Errors about waiting and about rewrites. A rewrite encrypts old values with the active data encryption key (DEK).

super::entries! {
    WaitEnded 1601 StillGoing {
        title: "the wait timed out before its condition was true",
        state: "nothing was changed; the condition may still become true",
        hint: "{cli} cluster status   # or wait again with a longer --deadline",
        story: "`cluster wait` ended before all its conditions were true. The message shows which conditions were \
                still false.",
    }
    SnapshotFailed 1602 Unexpected {
        title: "the snapshot could not be written",
        state: "data and log are not affected, and the last complete snapshot remains",
        hint: "read the server log of that node, then run this command again",
        story: "The node could not write a snapshot. It keeps its last snapshot and its Raft log, so no data is lost.",
    }
    OperationGoesOn 1603 StillGoing {
        title: "the operation has not finished on all members yet",
        state: "the servers continue the operation until it is done or times out",
        hint: "{cli} encryption status",
        story: "The command stopped waiting: its --deadline passed, you interrupted it, or you used --no-wait. The \
                servers continue the operation. To wait again, run the same command with the same --op-id. This does \
                not start a second operation. If the command has set a goal, as `replace-deks` does, follow it with \
                `encryption goal status --watch`.",
    }
    JobGoesOn 1604 StillGoing {
        title: "the command stopped waiting for the rewrite",
        state: "the members continue the rewrite, and you do not need to start it again",
        hint: "{cli} encryption rewrite status --watch",
        story: "The command stopped waiting: its --deadline passed, you interrupted it, or you used --no-wait. Each \
                member continues the rewrite on its own, even after a restart. `encryption rewrite status` shows the \
                progress of each member, and what the member waits for.",
    }
    NoSuchJob 1605 Usage {
        title: "there is no such rewrite",
        state: "nothing was changed",
        hint: "{cli} encryption rewrite status   # shows the current or the last rewrite",
        story: "Only one rewrite can run at a time. The cluster remembers only the latest rewrite.",
    }
    JobRunning 1606 Conflict {
        title: "another rewrite is running",
        state: "nothing was changed by this command",
        hint: "{cli} encryption rewrite status --watch   # or cancel that rewrite, and run this command again",
        story: "Only one rewrite can run at a time. If you rotate a DEK during a rewrite, that rewrite switches to the \
                new DEK. You do not need a second rewrite.",
    }
    JobOver 1607 Conflict {
        title: "the rewrite has already finished or was cancelled",
        state: "values that the rewrite has encrypted stay encrypted",
        hint: "{cli} encryption rewrite   # starts a new rewrite",
        story: "A finished or cancelled rewrite cannot be resumed. Start a new rewrite to encrypt the remaining \
                values.",
    }
    RowsNotEncrypted 1608 Refused {
        title: "encryption of new values is not enabled yet",
        state: "nothing was changed",
        hint: "{cli} encryption enable-storage-envelope   # run this first",
        story: "Before you can encrypt old values, you must enable encryption of new values with `encryption \
                enable-storage-envelope`.",
    }
    LogStillClear 1609 Warnings {
        title: "the Raft log was not encrypted during the rewrite, so plaintext may remain",
        state: "anyone who can read the Raft log of a member can read recent values",
        hint: "{cli} encryption enable-raft-envelope   # then run encryption rewrite once more",
        story: "Each value is first written to the Raft log, and then to the store. Log entries are not encrypted yet, \
                so every new value reaches the disk as plaintext. Enable encryption of the log. Then run another \
                rewrite to remove the remaining plaintext.",
    }
    ErasureRefused 1610 Refused {
        title: "something prevents the erasure, or its receipt",
        state: "nothing was changed",
        hint: "remove the cause, then run the command again",
        story: "An erasure never overrides object lock or deletion protection, and does not run during a restore. A \
                receipt needs an answer from every member. If a member is lost for good, destroy its disk, and remove \
                it with `cluster remove`.",
    }
}
