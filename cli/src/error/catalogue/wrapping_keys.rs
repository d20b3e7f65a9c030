//! Errors about the key encryption key (KEK), which wraps (encrypts) the data encryption keys (DEKs).

super::entries! {
    KekUnusable 1501 Kms {
        title: "the KEK cannot be used",
        state: "nothing was read or changed in any cluster",
        hint: "fix the problem shown in the message, then: {cli} kms check URI",
        story: "A retry will not help. The message shows the cause. For example, the environment variable is not set, \
                or the KMS denies access. `kms policy` prints the permissions that a KMS must grant. A KEK file must \
                be a regular file of 32 bytes, with mode 0600 or 0400, and you must own it. `kms generate` creates a \
                valid file. This error also occurs if the KEK fails a safety test of `kms check`.",
    }
    KekUnavailable 1502 Kms {
        title: "the KEK is temporarily unavailable",
        state: "nothing was read or changed in any cluster",
        hint: "try again later, and check the system that stores the KEK",
        story: "The KMS did not answer in time, or reading the KEK caused an I/O error. The KEK itself may be fine. A \
                running node continues with the DEKs that it has already unwrapped.",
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
        title: "the KEK file already exists",
        state: "the file was not changed",
        hint: "use another path, and never overwrite a KEK that is in use",
        story: "`kms generate` never overwrites a file. If a KEK is overwritten, everything that was wrapped with it \
                is lost.",
    }
    KekInEnvironment 1506 Warnings {
        title: "the KEK is in an environment variable",
        state: "data is intact, but anyone who can inspect the process can read the KEK",
        hint: "{cli} kms generate FILE   # then use file:FILE instead",
        story: "The environment of a running process can be read by its user and by root. The environment is also \
                passed to child processes and appears in core dumps. Use env:NAME only for tests. In production, keep \
                the KEK in a file or in a KMS.",
    }
    KekMismatch 1507 Kms {
        title: "a DEK cannot be unwrapped with this KEK",
        state: "nothing was changed",
        hint: "start every node with the same KEK: {cli} encryption status -o wide",
        story: "Either this node has the wrong KEK, or the stored DEK is damaged. If you have replaced the KEK, pass \
                the old KEK as --kek-previous. A KMS alias can also cause this error, if the alias now points to a new \
                key. Then pass the permanent id of the old key as --kek-previous.",
    }
    KeksDiffer 1508 Warnings {
        title: "members use different KEKs",
        state: "data is safe; this is normal while the KEK is being replaced",
        hint: "{cli} encryption status -o wide   # shows the KEKs; give all nodes the same kek and kek-previous",
        story: "To replace the KEK, set `kek: NEW` and `kek-previous: OLD` in the configuration file of each node. The \
                nodes load these settings while they run.",
    }
    PreviousKekNeeded 1509 Warnings {
        title: "the KEK was replaced, but the previous KEK is still needed",
        state: "some nodes still have DEK copies that only the previous KEK can unwrap",
        hint: "{cli} cluster snapshot --all --purge   # then check with: {cli} encryption status",
        story: "`encryption rewrap-deks` has wrapped the DEKs with the new KEK. But some nodes still have copies that \
                were wrapped with the previous KEK, for example in a snapshot. These nodes need the previous KEK to \
                start. `cluster snapshot --all --purge` replaces old logs and snapshots.",
    }
    Exposed 1510 Warnings {
        title: "a stolen disk or backup would reveal data, or would give access",
        state: "the cluster works, but the encryption does not protect against this theft",
        hint: "{cli} encryption status   # lists all causes",
        story: "Encryption helps only if a thief cannot get the KEK. It also does not protect older backups in \
                plaintext, or credentials that a thief may already have. If the KEK must stay on the data's disk, the \
                setting accept-kek-beside-data ends the warning about it.",
    }
    KekSettingsRefused 1511 Warnings {
        title: "a node cannot use the KEKs that its settings name now",
        state: "the node keeps its earlier KEKs, but its next start may fail",
        hint: "correct kek, kek-previous or kms-env-file on the node; it loads them within five seconds",
        story: "A node tests changed KEK settings before it uses them. They must unwrap all its DEKs, and the new KEK \
                must be able to wrap a key.",
    }
    NoNewKek 1512 Refused {
        title: "the nodes have no new KEK",
        state: "nothing was changed; do not destroy any KEK",
        hint: "set `kek: NEW` and `kek-previous: OLD` in the configuration file of each node, then run this again",
        story: "A node uses only the KEKs in its own settings, so no command can give it another one. Flags and \
                environment variables override the configuration file, and change only with a restart.",
    }
    OldKekNeeded 1513 Refused {
        title: "the old KEK cannot be destroyed yet",
        state: "the DEKs have the new KEK; keep the old KEK too",
        hint: "remove the causes, then run the same command again",
        story: "A member or a backup still needs the old KEK. The nodes can rewrap only the backups that they reach \
                through a URL, and only while kek-previous names the KEK of the backup.",
    }
}
