//! Errors about sidecars. A sidecar is the file in which a node stores its wrapped data encryption keys (DEKs).

super::entries! {
    SidecarBehind 1401 Warnings {
        title: "the sidecar of a member is outdated",
        state: "data is safe, but a restart of the member would fail",
        hint: "{cli} encryption status   # repeat this in a moment; if the warning stays, read the node's server log",
        story: "The sidecar is the local copy of the wrapped DEKs, which a node needs to start. After the DEKs change, \
                the sidecar is normally outdated only for a moment.",
    }
    SidecarMissing 1402 Warnings {
        title: "a member of an encrypted cluster has no sidecar",
        state: "data is safe on the other members",
        hint: "stop the node, then: {cli} encryption resync-sidecar --data-dir DIR",
        story: "The sidecar contains the wrapped DEKs. The node keeps running without the file, but it cannot restart. \
                Recreate the file with `encryption resync-sidecar`.",
    }
    DataDirRolledBack 1403 Refused {
        title: "all or part of a data directory was replaced with an old copy",
        state: "nothing was changed; the cluster rejects the node",
        hint: "keep this data directory, remove the member, and add the node under a new name",
        story: "Some or all files in the directory were replaced with older copies. With these files, the node would \
                encrypt twice with the same nonce (a number that must be unique). This would break the encryption. The \
                node would also lack log entries that it has acknowledged. No option overrides this check.",
    }
    StateDiffers 1404 FaultFound {
        title: "two members applied the same log, but have different DEKs or encryption stages",
        state: "at least one member has a wrong state; nothing was changed",
        hint: "keep the data directories and logs of both members, and do not change any DEK or KEK",
        story: "Members that have applied the same log entries must have the same DEKs and the same encryption stage. \
                Either a member has processed the log incorrectly, or its disk is damaged.",
    }
    OwnStateUnreadable 1405 Refused {
        title: "the DEKs cannot be read from the files of the stopped node",
        state: "nothing was written",
        hint: "pass the address of a running member: --endpoint HOST:PORT",
        story: "The command normally recreates the sidecar from the node's own store. In this case, the store is \
                missing, damaged, or too old to contain the DEKs. The command must ask the leader for the DEKs \
                instead, so it needs --endpoint.",
    }
    SidecarUnfit 1406 Refused {
        title: "the DEKs for the sidecar do not match the other files of the node",
        state: "nothing was written",
        hint: "keep the directory as it is, and ask for help; the message names the DEK or the file",
        story: "The DEKs for the new sidecar do not match the other files of the node. For example, two different DEKs \
                have the same id, or the DEKs belong to another cluster. This is more serious than a lost sidecar.",
    }
    OtherBuild 1407 Refused {
        title: "the file was written by an incompatible build",
        state: "nothing was read or changed",
        hint: "use the build that wrote the file",
        story: "The file has a format version that this build does not know.",
    }
}
