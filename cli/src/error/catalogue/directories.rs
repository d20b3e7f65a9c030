//! Errors about data directories. Data encryption keys (DEKs) are wrapped with a key encryption key (KEK).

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
    DirectoryNotEmpty 1719 Refused {
        title: "the directory is not empty",
        state: "nothing was written",
        hint: "choose another directory with --dir",
        story: "`cluster init` never overwrites a file. Its directory must be missing or empty.",
    }
    StoreUnfit 1740 Warnings {
        title: "the store of a node cannot be opened",
        state: "when the node starts, it tries the store again, and builds a new one beside it if that fails",
        hint: "start the node, and check its state: {cli} cluster status",
        story: "Files of the store are damaged or missing. Acknowledged writes can be restored from the Raft log and \
                the last snapshot. The other members also have these writes. Check the disk: a failing disk may damage \
                more files.",
    }
    LogUnfit 1741 FaultFound {
        title: "the Raft log of a node cannot be read",
        state: "nothing was changed; the store and the other members may have the damaged entries",
        hint: "start the node; it repairs the log, or its error says what to do",
        story: "The log is damaged. At its start, the node keeps the intact entries, and gets the others from the \
                members. Do not delete any files: they may contain the last copy of a write. Check the disk, \
                because a failing disk may damage more files.",
    }
    SetAside 1742 Warnings {
        title: "the data directory contains old files from before a repair",
        state: "the node does not need the old files",
        hint: "the files are removed when you next run encryption rewrite or retire-dek",
        story: "The store or the key file (sidecar) was rebuilt, and the old files were kept as a precaution. These \
                files may still contain wrapped copies of retired DEKs.",
    }
}
