//! Problems that are found by checks, such as `doctor`, `cluster digest` and `encryption scan`.

super::entries! {
    DigestsDiffer 2001 FaultFound {
        title: "replicas have different data",
        state: "at least one replica has wrong data; nothing was changed",
        hint: "{cli} cluster digest   # run it once more; if the digests still differ, keep the data directories \
               and logs of all members",
        story: "All replicas of a group must have the same data at the same index. But their digests (hashes) differ, \
                so a replica has missing, extra or changed data. The cause is a bug, or someone who has changed its files. \
                The replicas also compare their data by themselves. One that differs from a majority stops serving, \
                keeps its rows in a file `*.differing`, and gets the data of the leader. Nodes may have cached wrong \
                data, such as a removed user, so restart them afterwards. That also ends the finding of `doctor`.",
    }
    LeakFound 2002 FaultFound {
        title: "test values (canaries) were found in files",
        state: "nothing was changed; the listed files contain plaintext values",
        hint: "{cli} encryption status   # shows what is encrypted, and what is still plaintext",
        story: "A canary is a unique test value that you wrote to the cluster. The scan has found a canary in a file, \
                as raw bytes, in hexadecimal or in Base64. In the data files of a node, this is normal until you have \
                enabled encryption and run `encryption rewrite`. However, a canary should never appear in the \
                directory encryption/ or in a file of another program. If it does, find out which program wrote it \
                there.",
    }
    BadCanaries 2003 Usage {
        title: "the file with the test values (canaries) is invalid",
        state: "nothing was searched",
        hint: "{cli} encryption scan --help   # shows the format of the file",
        story: "Each line is hex:DIGITS, base64:LETTERS or text:LETTERS. Empty lines and lines that start with # are \
                ignored. A canary must have at least 8 bytes. Two canaries must not start with the same 16 bytes. The \
                message names the invalid line, but never shows its content.",
    }
    StageFailed 2004 FaultFound {
        title: "a stage of the demo has failed",
        state: "only the cluster of the demo was affected",
        hint: "run the command again with --keep, then read the logs of the nodes in its directory",
        story: "The demo checks the result of each stage. The message names the stage and shows what was wrong. \
                Without --keep, the directories and logs of the demo nodes are deleted.",
    }
    SeriousFinding 2010 FaultFound {
        title: "the doctor command has found a serious problem",
        state: "the report shows how each problem affects the data",
        hint: "{cli} doctor",
        story: "At least one check has found a fault (a serious problem). For each problem, the report shows an error \
                code, the effect on your data, and a command to run. If there are only warnings and notes, the exit \
                status is 0. With --fail-on warn, warnings cause exit status 4.",
    }
    ClocksApart 2011 Warnings {
        title: "the clock of a member differs from the clocks of the other members",
        state: "times in its log are wrong; timestamps and expiry follow the majority of the voters",
        hint: "check the time service of that machine: chronyc tracking, or timedatectl",
        story: "The command compares the clocks of the members with each other. Differences of more than half a second \
                are reported. If a difference exceeds ten seconds, the member hands over its leaderships, and the \
                preflight checks of encryption operations fail.",
    }
    CertificateEnds 2012 Warnings {
        title: "a certificate expires soon",
        state: "once the certificate has expired, clients and members reject the node",
        hint: "{cli} certs renew --dir DIR   # the directory of the CA",
        story: "`doctor` checks the certificates of the nodes and of their client ports, the CAs, your own certificate, \
                and those that other clients have presented. `certs renew` renews those of the nodes and your own, \
                without a restart. If another tool issues a certificate, renew it there. \
                The nodes load changed files within three seconds.",
    }
    JobStands 2013 Warnings {
        title: "a job, such as a rewrite, is paused or waiting",
        state: "completed work is kept, and the job can continue later",
        hint: "{cli} encryption rewrite status",
        story: "A job, such as a rewrite, was paused or has waited for more than five minutes. \
                `encryption rewrite status` shows what the job waits for, such as free disk space or a member that is \
                down. A job also waits while a member is busy, because client requests have priority.",
    }
    OperationStands 2014 Warnings {
        title: "an encryption operation has run for more than five minutes",
        state: "data is safe; other encryption operations have to wait",
        hint: "{cli} encryption history",
        story: "Operations usually take seconds. This operation has been running for more than five minutes. The usual \
                cause is a member that is down. If the operation misses its deadline, the leader ends the operation. \
                No step is left half done.",
    }
    NoSpareVoter 2016 Warnings {
        title: "the cluster cannot tolerate the loss of another voter",
        state: "if one more voter fails, all writes fail until a voter returns",
        hint: "start the members that are down, or add voters: {cli} cluster add NAME=HOST",
        story: "The voters that currently answer are just enough for a quorum. Three voters tolerate the loss of one, \
                and five voters tolerate the loss of two.",
    }
    NotAllEncrypted 2017 Warnings {
        title: "not all data is encrypted",
        state: "unencrypted data can be read from the disks of the nodes",
        hint: "{cli} encryption status",
        story: "Encryption is enabled in steps: create the DEKs, encrypt new values, encrypt the log, and rewrite \
                older data. This cluster has not completed all steps.",
    }
    NotLookedAt 2018 Warnings {
        title: "a check could not run",
        state: "the check might have found a problem, so the report is incomplete",
        hint: "{cli} doctor   # run the command again when the cause is resolved",
        story: "Some checks did not run. Possible causes are a leader change, a member that did not answer, or a \
                timeout. The reported problems are real, but there may be more.",
    }
    FilesRejected 2019 Warnings {
        title: "a node cannot reload its access file or its certificates",
        state: "the node still uses the old certificates or the old list of clients",
        hint: "correct the file; the server log names the error, and no restart is needed",
        story: "Nodes check their access file and certificates every second. If a changed file is invalid, the node \
                keeps using the previous content. This way, a mistake in the file does not lock out all users. \
                However, the node cannot restart with an invalid file, so correct the file soon.",
    }
    ClusterTimeWrong 2020 Warnings {
        title: "the cluster's time differs from the clocks of the members",
        state: "expiry times and timestamps are wrong by this difference",
        hint: "correct the clocks; if the cluster stays ahead, wait twice the difference, or restore an earlier time \
               into a new cluster: {cli} backup restore --help",
        story: "After a restart of all voters, the cluster takes the time of their clocks. Timestamps never go \
                backwards. So if these clocks were ahead, the cluster's time runs at half speed until they have caught \
                up. Meanwhile, times to live last twice as long, and values with an absolute expiry time expire early. \
                The schedule keeps the backups from before the jump. They still have the values that have expired.",
    }
    WorkerFailing 2021 Warnings {
        title: "a background worker keeps failing",
        state: "its work is not done; the node keeps retrying",
        hint: "correct the cause in the message; the worker then continues by itself",
        story: "Background workers collect garbage, take snapshots, expire data and write backups. At least three \
                consecutive rounds of this worker have failed, and the message shows the last error. Elections, \
                conflicts and moving ranges do not count. For S3, SQS and DynamoDB, an internal error means that a \
                row is damaged, or that a newer release has written it.",
    }
    RowsLost 2022 Warnings {
        title: "rows are damaged, and no replica has sent an intact copy",
        state: "requests that need these rows fail, and so do backups and moves; all other data is available",
        hint: "start the members that are down, or restart a single node; else restore the data: {cli} backup restore --help",
        story: "A replica repairs a damaged row from any other replica, and keeps trying. The only member of a group \
                rebuilds its store from its snapshot and its log when it restarts. If no copy is left, restore the \
                key, database, table, queue or bucket from a backup. You can also overwrite or delete the data. If \
                the finding stays, `cluster delete-lost-rows` removes the rows.",
    }
    FilesDamaged 2023 Warnings {
        title: "a member has found damaged or unreadable files",
        state: "the member replaces the files by itself, but its disk may be failing",
        hint: "check the disk; to take the member out: {cli} cluster remove NAME",
        story: "Reads and a slow background scrub verify the checksums of all files of the stores. The log of the \
                member names each damaged file. This warning ends when the member restarts.",
    }
    ClockStepRefused 2024 Warnings {
        title: "the clocks of the voters have jumped, and the cluster keeps its own time",
        state: "nothing has expired because of the jump; after a restart of all voters, the cluster would follow the clocks",
        hint: "if the clocks are wrong, correct them; if they are right: {cli} cluster accept-clocks",
        story: "The cluster follows corrections of up to five seconds, and at most ten seconds forward within an hour. \
                A larger step can come from a wrong time server, and would expire data. It can also be correct, for \
                example after a pause of all machines. The cluster serves requests in both cases. Until you accept a \
                correct step forward, values with an absolute expiry time expire late, and the times of backups lag.",
    }
    LogLinesLost 2025 Warnings {
        title: "a member could not write some lines of its log",
        state: "requests are not affected; the lost lines may include audit lines",
        hint: "repair the program that reads the standard error of the node, or free space for its log file",
        story: "A node never waits for the reader of its log. It drops lines if its standard error is closed, if the \
                disk of the log file is full, or if a reader lags by more than 1 MiB. A closed pipe needs a restart of \
                the node. This warning ends when the member restarts.",
    }
    JournalAltered 2026 FaultFound {
        title: "entries of the journal were changed or removed",
        state: "the journal still records new calls",
        hint: "compare the journal with the audit lines of the nodes, or with its copy in your SIEM",
        story: "Each entry has a hash of itself and of the entries before it. No role can change an entry. A recovery \
                can lose the last entries, and records that as RecoverJournal. Deleting lost rows can remove any \
                entry. Otherwise, suspect that someone has the private key of a member.",
    }
    ReadsFail 2027 Warnings {
        title: "a member cannot read some of its files",
        state: "the member keeps the files, tries them again, and hands over its leaderships if it can",
        hint: "check the disk, its mount, the owner of the files and the limit for open files; delete nothing",
        story: "A read has failed, or has waited for two seconds. The member uses the copies of other replicas \
                meanwhile. This warning ends by itself when the file is readable again, or when the member has \
                replaced it.",
    }
    OnlyCopyKept 2028 Warnings {
        title: "an unreadable log or store may be the only copy of some writes",
        state: "its replacement is not complete; the member keeps trying to read the old files",
        hint: "do not delete or move the files; repair the disk, and start all members",
        story: "A member gives up a log or a store only when its replacement has all data. If the old files become \
                readable first, the member continues with them, also after a restart. If they stay unreadable and the \
                group has no leader, copy them elsewhere, and then run `cluster recover --dry-run`.",
    }
}
