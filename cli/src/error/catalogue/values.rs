//! Errors of the `kv` and `redis` commands.

super::entries! {
    KeyTooLarge 1901 Usage {
        title: "the key is too long",
        state: "nothing was changed",
        hint: "use a shorter key",
        story: "The message shows the maximum length of a key.",
    }
    ValueTooLarge 1902 Usage {
        title: "the value is too long",
        state: "nothing was changed",
        hint: "split the value into several keys",
        story: "The message shows the maximum length of a value.",
    }
    EmptyKey 1903 Usage {
        title: "the key is empty",
        state: "nothing was changed",
        hint: "use a key of at least one byte",
        story: "The empty key is reserved. As the start or end of a range, the empty key means that there is no \
                limit.",
    }
    ReservedKey 1904 Usage {
        title: "the key is reserved",
        state: "nothing was changed",
        hint: "use a key that does not start with the bytes ff ff",
        story: "Keys that start with the bytes ff ff store the data of Redis, DynamoDB, SQS and S3. Only \
                these protocols can read and change it. A range without an end stops before these keys.",
    }
    UnknownGroup 1905 Usage {
        title: "unknown group",
        state: "nothing was changed",
        hint: "{cli} range list   # shows the groups and their members",
        story: "The node has no Raft group with this number.",
    }
    KeyNotFound 1906 KeyNotFound {
        title: "the key does not exist",
        state: "the key has no value at the requested timestamp",
        hint: "{cli} kv list --prefix KEY",
        story: "The key was never written, or it was deleted. A key with an empty value does not cause this error.",
    }
    ScanLimited 1907 Warnings {
        title: "there are more keys than the limit",
        state: "the printed keys are correct, but the list is incomplete",
        hint: "use --limit 0 to get all keys",
        story: "`kv list` stops after --limit pairs, by default 1000. There are more keys in the range.",
    }
    Conflict 1909 Conflict {
        title: "the transaction conflicts with a write of another client",
        state: "nothing was changed by this command",
        hint: "run the command again, or use more --retries",
        story: "The transaction read or checked a key, and another client changed this key before the commit. After a \
                conflict, `kv txn` starts again, up to --retries times. Many transactions on the same keys slow each \
                other down.",
    }
    ConditionFailed 1910 Refused {
        title: "the key does not have the expected version",
        state: "nothing was changed",
        hint: "{cli} kv show KEY   # shows the versions and their timestamps",
        story: "The key does not meet the condition of --if-version, or of a `check` line in the transaction. The \
                message shows the current state. If you still want to write, read the key again and use its current \
                commit timestamp.",
    }
    ReadTimestampCompacted 1911 Refused {
        title: "the timestamp is too old",
        state: "nothing was changed; newer timestamps can be read",
        hint: "leave out --at, or use a later timestamp",
        story: "Garbage collection removes old versions after a while (the server's --gc-retention). The message shows \
                the oldest timestamp that can be read. A running export protects its versions from garbage collection \
                for up to a day. However, if an export is interrupted for more than a minute, you may have to start it \
                from the beginning.",
    }
    ReadInFuture 1912 Refused {
        title: "the timestamp is in the future",
        state: "nothing was changed",
        hint: "leave out --at",
        story: "The timestamp is too far ahead of the cluster's clock. It was probably not issued by this cluster. \
                Timestamps are milliseconds since 1970, multiplied by 65536.",
    }
    RequestExpired 1913 OutcomeUnknown {
        title: "the operation id is too old for a retry",
        state: "this retry had no effect; the original write may or may not have taken effect",
        hint: "check the data first; to send the write again as a new operation, leave out --op-id",
        story: "Servers remember the ids of the last 262,144 writes. Your id is older than all of these ids, so the \
                servers cannot tell whether an earlier attempt has taken effect. This attempt was not executed.",
    }
    WriteTooLarge 1915 Usage {
        title: "the write is too large",
        state: "nothing was changed",
        hint: "split it into several writes",
        story: "A transaction can read and write only a limited number of keys and bytes. The message shows the limit, \
                and how large the transaction is.",
    }
    BadExpiry 1916 Usage {
        title: "invalid time to live",
        state: "nothing was changed",
        hint: "use a shorter --ttl",
        story: "The expiry time is too far in the future. This error also occurs if a request has both a time to live \
                and an expiry time.",
    }
    BadScript 1918 Usage {
        title: "invalid transaction script",
        state: "nothing was sent",
        hint: "{cli} kv txn --help",
        story: "The message names the invalid line. Each line must be `get KEY`, `put KEY VALUE`, `delete KEY` or \
                `check KEY CONDITION`. If a key contains spaces, enclose the key in double quotes.",
    }
    BadExport 1919 Usage {
        title: "the export file has an invalid line",
        state: "batches that were already imported stay in the cluster",
        hint: "{cli} kv export --help   # shows the format of the file",
        story: "The first line of the file describes the export. Then come the key-value pairs, one per line and \
                sorted by key. The last line contains the number of pairs. The message names the first line that is \
                wrong.",
    }
    ExportThere 1920 Refused {
        title: "the export file already exists",
        state: "the file was not changed",
        hint: "delete the file, or use another name",
        story: "`kv export` never overwrites a file. It continues only an interrupted export of the same keys.",
    }
    ExportCutShort 1921 Partial {
        title: "the file to import is an incomplete export",
        state: "the pairs in the file were imported, but the file may lack some pairs",
        hint: "run the export again to finish it, then run the import again",
        story: "The last line of an export contains the number of pairs. In this file, that line is missing or the \
                number is wrong. Either the export was interrupted, or the file was not copied completely.",
    }
    ImportUnfinished 1922 Refused {
        title: "an unfinished import of this file cannot be continued",
        state: "nothing was sent",
        hint: "remove FILE.progress to import the whole file",
        story: "FILE.progress records where the earlier import stopped. An import continues there only if the \
                file and the cluster are the same.",
    }
    RequestAhead 1923 Refused {
        title: "the operation id contains a time in the future",
        state: "nothing was changed",
        hint: "run the command again without --op-id",
        story: "An operation id contains the time at which it was generated. The time in this id is more than two \
                hours ahead of the cluster's clock. Without --op-id, the command generates a valid id, even if the \
                clock of this machine is wrong.",
    }
    KeyLocked 1924 Conflict {
        title: "a transaction has locked the key",
        state: "nothing was changed by this command",
        hint: "run the command again, or use a longer --deadline",
        story: "Another client is changing the key in a locking transaction. The lock ends when that transaction is \
                committed or rolled back. If the transaction never finishes, the lock expires (after 20 seconds by \
                default). The command retried until its --deadline passed.",
    }
    WrittenInPart 1925 Partial {
        title: "the command has stopped after some of its writes",
        state: "completed writes are not undone",
        hint: "run the command again when the cause is resolved",
        story: "`kv import`, `kv delete-range` and `redis import` send many writes, and each write is committed \
                separately. Some writes have succeeded, but at least one has failed. The message shows how much was \
                done, and what went wrong.",
    }
    LockBusy 1926 Conflict {
        title: "another client holds the lock",
        state: "the command that needs the lock was not started",
        hint: "try again later, or use a longer --max-wait",
        story: "Another client still had the lock at the end of --max-wait. The lock becomes free when its holder \
                releases it, or when the holder stops renewing its lease. To see which process has the lock, read the \
                key NAME/holder.",
    }
    LockLost 1927 Conflict {
        title: "the lock was lost while your command was running",
        state: "your command was stopped and may be unfinished; another client may have the lock",
        hint: "check what the command has done; with a longer --ttl, the lock survives longer outages",
        story: "`kv lock` could not renew its lease, because its process was paused or could not reach the cluster. \
                `kv lock` has therefore stopped your command. Your command may have run for a while without the lock. \
                Its writes may then have conflicted with the next holder of the lock. Transactions that check the \
                fencing token are safe, because they fail once another client has the lock.",
    }
    TargetNotEmpty 1928 Refused {
        title: "the import could overwrite existing keys",
        state: "nothing was changed",
        hint: "select other keys with --db or --match, or allow overwriting with --replace",
        story: "By default, `redis import` requires that the cluster has no keys in the selected databases. With \
                --match, only matching keys count. To repeat an interrupted import, use --replace.",
    }
    UnknownQueue 1929 Usage {
        title: "there is no such queue",
        state: "nothing was changed",
        hint: "{cli} sqs list",
        story: "Give the name of the queue, not its URL. The name of a FIFO queue ends with .fifo.",
    }
    RedriveRefused 1930 Refused {
        title: "the redrive cannot start",
        state: "nothing was changed",
        hint: "{cli} sqs list -o wide   # shows the dead-letter queues",
        story: "The source must be the dead-letter queue of another queue, and can have only one redrive at a time. \
                The destination must be another queue of the same type: standard or FIFO.",
    }
    RedriveUnfinished 1931 Partial {
        title: "the redrive has not moved all messages",
        state: "each message is either in the dead-letter queue or in its destination",
        hint: "run the command again; --to QUEUE gives all messages a destination",
        story: "A redrive stops at the first message that has no usable destination, or when it is cancelled. If only \
                this command was interrupted, the cluster continues the redrive.",
    }
}
