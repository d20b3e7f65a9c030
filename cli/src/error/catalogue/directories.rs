//! Errors about data directories and backups. Data encryption keys (DEKs) are wrapped with a key encryption key (KEK).

super::entries! {
    DataDirInUse 1701 Conflict {
        title: "the directory is in use",
        state: "nothing in the directory was read or changed",
        hint: "stop the process that uses the directory, then run this command again",
        story: "Another process, usually the node itself, has locked the data directory. This command needs the lock, \
                so that the files cannot change while it reads them.",
    }
    NoDataDir 1702 Usage {
        title: "the path is not the data directory of a member",
        state: "nothing was read or changed",
        hint: "use the directory with which the node was started (--data-dir)",
        story: "The file identity.json is missing or damaged, or the directory does not belong to a cluster yet.",
    }
    NotAFile 1703 Warnings {
        title: "a pipe, socket or device file was skipped",
        state: "nothing was changed",
        hint: "find out where the file comes from; elastickv creates no special files",
        story: "Pipes, sockets and devices contain no data of their own, so they are not read.",
    }
    OtherUser 1704 Refused {
        title: "the data directory belongs to another user",
        state: "nothing was read or changed",
        hint: "run the command as the user of the node: runuser -u USER -- COMMAND",
        story: "The command creates files in the data directory, even if it only reads data. These files would belong \
                to you, and the node could then no longer use its directory. So run the command as the OS user of the \
                node. If that user cannot read the KEK, the operator guide shows a solution.",
    }
    BackupIncomplete 1710 FaultFound {
        title: "the backup is incomplete",
        state: "nothing was changed",
        hint: "use another copy of the backup",
        story: "The manifest or another file of the backup is missing. Either the backup was not finished, or the file \
                was deleted later.",
    }
    BackupMissingSidecar 1711 FaultFound {
        title: "the DEKs of the backup are missing",
        state: "nothing was changed; the encrypted values cannot be read without the DEKs",
        hint: "look for keys.json in other copies of the backup, or use another backup",
        story: "The file keys.json contains the DEKs that encrypt the values of the backup. Without this file, you \
                cannot decrypt the values, even if you have the KEK.",
    }
    BackupCutShort 1712 FaultFound {
        title: "a file of the backup is truncated",
        state: "nothing was changed",
        hint: "copy the backup again from the original, or use another one",
        story: "The file is shorter than the manifest says. A copy was interrupted, or a disk was full.",
    }
    BackupAltered 1713 FaultFound {
        title: "the backup was damaged or modified after its creation",
        state: "nothing was changed by this command",
        hint: "use another copy, and find out what changed this copy",
        story: "A file or its checksum has changed since the backup was created. Checksums detect accidental changes. \
                However, they do not protect against an attacker, who can compute new checksums. Only encrypted values \
                are protected against deliberate changes.",
    }
    BackupForeign 1714 FaultFound {
        title: "the directory contains parts of different backups",
        state: "nothing was changed",
        hint: "copy the whole directory again from the original",
        story: "Each file is intact, but the files do not belong together. Either the DEKs belong to another cluster, \
                or the timestamp of the data differs from the timestamp in the manifest.",
    }
    BackupKeyMissing 1715 FaultFound {
        title: "the backup lacks a DEK that it needs",
        state: "nothing was changed; values that need this DEK cannot be decrypted",
        hint: "{cli} backup needs-keys DIR   # run it on older backups to find the DEK",
        story: "Values are encrypted with a DEK that is not in keys.json. This should not happen, because \
                `backup create` always includes all required DEKs.",
    }
    BackupThere 1716 Refused {
        title: "the backup already exists",
        state: "nothing was changed",
        hint: "use another directory",
        story: "`backup create` never overwrites anything. An unfinished backup is stored as DIR.partial, and --resume \
                continues it.",
    }
    NothingToResume 1717 Refused {
        title: "there is no unfinished backup to continue",
        state: "nothing was changed",
        hint: "leave out --resume",
        story: "DIR.partial does not exist, or was not created by `backup create`.",
    }
    DirectoryNotEmpty 1719 Refused {
        title: "the data directory is not empty",
        state: "nothing was changed",
        hint: "use an empty directory, or the directory of an interrupted restore",
        story: "A restore needs an empty directory. As an exception, you can reuse the directory of an interrupted \
                restore. That directory contains identity.json.restoring instead of identity.json. The new restore \
                replaces its content.",
    }
    BackupNeedsKey 1730 Warnings {
        title: "the DEK that you want to retire is also used by a backup",
        state: "you can still retire the DEK, because the backup has its own copy",
        hint: "keep the KEK for as long as you keep the backup, or create a new backup after the rewrite",
        story: "A retired DEK is removed from the cluster, but not from backups. A backup has its own wrapped copy of \
                the DEK. To unwrap this copy, you need the KEK that was in use when the backup was created, even if \
                the cluster has a new KEK. If you retire the DEK because it has leaked, delete the backup as well.",
    }
    BackupOfAnother 1731 Usage {
        title: "the backup belongs to another cluster",
        state: "nothing was changed",
        hint: "use backups of this cluster; the MANIFEST.json of a backup names its cluster",
        story: "Each cluster has its own DEKs, so this backup cannot depend on a DEK of this cluster. DEKs of \
                different clusters are different keys, even if they have the same id.",
    }
    StoreUnfit 1740 Warnings {
        title: "the store of a node cannot be opened",
        state: "when the node starts, it rebuilds the store from the last snapshot and the log",
        hint: "start the node, and check its state: {cli} cluster status",
        story: "Files of the store are damaged or missing. Acknowledged writes can be restored from the Raft log and \
                the last snapshot. The other members also have these writes. Check the disk: a failing disk may damage \
                more files.",
    }
    LogUnfit 1741 FaultFound {
        title: "the Raft log of a node cannot be read",
        state: "data is safe as long as a majority of the other voters is intact",
        hint: "remove the member, empty its disk, and add the node under a new name",
        story: "The log is damaged. The damaged part cannot be cut off, because the node would lose entries that it \
                has acknowledged to the leader. Use `cluster remove` and `cluster add-learner` to add the machine as a \
                new member.",
    }
    SetAside 1742 Warnings {
        title: "the data directory contains old files from before a repair",
        state: "the node does not need the old files",
        hint: "the files are removed when you next run encryption rewrite or retire-dek",
        story: "The store or the key file (sidecar) was rebuilt, and the old files were kept as a precaution. These \
                files may still contain wrapped copies of retired DEKs.",
    }
    RestoreUnfinished 1743 FaultFound {
        title: "a restore was not finished",
        state: "a node cannot start with this directory",
        hint: "run the command again with the same arguments: {cli} backup restore --help",
        story: "A node can use a restored directory only after the restore has finished. If the restore was \
                interrupted, run it again.",
    }
    DataDistributed 1744 Refused {
        title: "a cluster with distributed data cannot be recovered from one member",
        state: "no cluster was created; the data of the members is unchanged",
        hint: "start a majority of the voters of each group, or restore a backup: {cli} backup restore --help",
        story: "Ranges have moved to data groups, so each member stores only a part of the data. `recover` uses one \
                member, and the new cluster would lack the other ranges. If the failed nodes still have their data, \
                start them again. Otherwise, restore a backup.",
    }
}
