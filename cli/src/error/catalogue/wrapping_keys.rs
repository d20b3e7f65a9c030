//! Wrapping keys (KEKs).

super::entries! {
    KekUnusable 1501 Kms {
        title: "the KEK cannot be used",
        state: "nothing was read or changed in any cluster",
        hint: "fix the problem that the message names, then: {cli} kms check URI",
        story: "The message shows the cause, and trying again does not help. For example, the environment variable is \
                not set, or the provider of the KEK refuses access. A KEK is also rejected if it unwraps a test key \
                for the wrong cluster, key id or purpose. A KEK file must be a regular file of 32 bytes with mode 0600 \
                or 0400. It must belong to the user who runs this command. `kms generate` creates such a file. \
                For a key in a KMS, `kms policy` prints the required permissions.",
    }
    KekUnavailable 1502 Kms {
        title: "the KEK is temporarily unavailable",
        state: "nothing was read or changed in any cluster",
        hint: "try again later, and check the system that stores the KEK",
        story: "The provider of the KEK did not answer in time, or the operating system reported an error that may be \
                temporary. The KEK itself may be fine. A running node continues with the DEKs that it has already \
                unwrapped.",
    }
    BadKekUri 1503 Usage {
        title: "invalid KEK URI",
        state: "nothing was read or changed",
        hint: "{cli} kms list-schemes",
        story: "Specify a KEK as file:/absolute/path, env:NAME or a KMS URI (aws-kms://, gcp-kms://, \
                vault-transit://, azure-kv:// or pkcs11:). The message does not repeat the text that you typed, \
                because you may have typed the secret itself by mistake.",
    }
    KekFileExists 1504 Refused {
        title: "the file already exists",
        state: "the file was not changed",
        hint: "use another path, and never overwrite a KEK that is in use",
        story: "`kms generate` never overwrites a file. If a KEK is overwritten, everything that was wrapped with it \
                is lost.",
    }
    KekInEnvironment 1506 Warnings {
        title: "the KEK is in an environment variable",
        state: "no data is affected; everyone who can inspect the process can read the KEK",
        hint: "{cli} kms generate FILE   # then use file:FILE instead",
        story: "The environment of a running process can be read by its user and by root. The environment is also \
                passed to child processes and appears in core dumps. Use env:NAME only for tests. In production, keep \
                the KEK in a file or in a KMS.",
    }
    KekMismatch 1507 Kms {
        title: "a DEK cannot be unwrapped with this KEK",
        state: "nothing was changed",
        hint: "start every node with the same KEK: {cli} encryption status -o wide",
        story: "Either the DEK was wrapped with a KEK that this node does not have, or the stored DEK is damaged. \
                While you replace the KEK, also pass the old KEK as --kek-previous. If an alias in a KMS was \
                moved to another key, pass the permanent id of the old key as --kek-previous.",
    }
    KeksDiffer 1508 Warnings {
        title: "members use different KEKs",
        state: "data is safe; this is normal while the KEK is being replaced",
        hint: "{cli} encryption rewrap-deks   # run it when all nodes have both the new and the previous KEK",
        story: "To replace the KEK, restart the nodes one by one with the new KEK as --kek and the old KEK as \
                --kek-previous. Then rewrap the DEKs, and restart the nodes without --kek-previous.",
    }
    PreviousKekNeeded 1509 Warnings {
        title: "the previous KEK is still needed",
        state: "every DEK is wrapped with the new KEK",
        hint: "{cli} cluster snapshot --all --purge   # then check with: {cli} encryption status",
        story: "Some nodes have not applied the rewrap yet, or their log or snapshot is older than the rewrap. These \
                nodes need the previous KEK to start. `cluster snapshot --all --purge` replaces old logs and \
                snapshots.",
    }
}
