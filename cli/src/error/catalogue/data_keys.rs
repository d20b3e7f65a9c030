//! Errors and warnings about data encryption keys (DEKs). A rewrite encrypts old values with the active DEK.

super::entries! {
    UnknownKeyId 1301 Usage {
        title: "unknown DEK",
        state: "nothing was changed",
        hint: "{cli} encryption keys list --all",
        story: "Specify a DEK by its id, in decimal or in hexadecimal with 0x. The first digits are enough if they \
                match only one DEK.",
    }
    AmbiguousKeyId 1302 Usage {
        title: "the id prefix matches several DEKs",
        state: "nothing was changed",
        hint: "{cli} encryption keys list   # and type more digits of the id",
        story: "A prefix is accepted only if it matches the id of exactly one DEK.",
    }
    EpochNearlyExhausted 1306 Warnings {
        title: "a node is close to its limit of 65,535 restarts with one DEK",
        state: "data is safe; the leader rotates the DEK before the limit is reached",
        hint: "{cli} encryption rotate-dek --purpose storage   # then run it with --purpose raft",
        story: "A node can start at most 65,535 times while it uses the same DEK. The leader rotates the DEK \
                automatically before a node reaches this limit. With the new DEK, the count begins at zero.",
    }
    KeyNotUnwrapped 1307 Warnings {
        title: "a member cannot unwrap a DEK yet",
        state: "data is safe; the member delays all work that needs the DEK",
        hint: "check the KEK, and read the server log of that node",
        story: "The node needs its key encryption key (KEK) to unwrap (decrypt) the DEK. Either the KEK is \
                unreachable, or it is the wrong KEK. The node retries automatically, and continues as soon as it can \
                unwrap the DEK. DEKs that the node has already unwrapped stay usable.",
    }
    TooManyKeys 1309 Refused {
        title: "the cluster has the maximum number of DEKs",
        state: "nothing was changed",
        hint: "{cli} encryption keys list   # then retire some old DEKs",
        story: "A cluster can have at most 256 DEKs. Retired DEKs do not count.",
    }
    NonceBudgetLow 1310 Warnings {
        title: "a node has used most of its nonces for a DEK",
        state: "data is safe; when the nonces are used up, the node gets new ones automatically",
        hint: "{cli} encryption rotate-dek --purpose storage   # or --purpose raft",
        story: "Each encryption needs a nonce (a unique number). A node gets a set of 2^38 nonces for each DEK when it \
                starts, and another set when it runs out of nonces. Each set is called an epoch. A node can use at \
                most 65,535 epochs with one DEK. The leader rotates the DEK automatically when a node has used 90% of \
                a set.",
    }
    KeyOld 1311 Warnings {
        title: "a DEK is older than the maximum age of the policy",
        state: "data is safe",
        hint: "{cli} encryption policy   # shows what the replacement waits for",
        story: "Regular replacement limits how much data can be read with a leaked DEK. The cluster replaces its DEKs \
                only while it is healthy. If the policy has no maximum age, this warning comes after 90 days.",
    }
    PlaintextRow 1313 FaultFound {
        title: "a plaintext value was found in a fully encrypted store",
        state: "elastickv did not write this value; find out who changed the files",
        hint: "{cli} encryption status --verify   # counts such values on every member",
        story: "A rewrite has encrypted all values of this member. After a rewrite, elastickv never writes plaintext \
                values. So another program or a person must have changed the files. Clients cannot read the value, and \
                a rewrite will not encrypt it. Keep a copy of the member's files, then remove the member.",
    }
    RowsUndecryptable 1314 Warnings {
        title: "a rewrite found damaged values that it cannot decrypt",
        state: "the damaged values cannot be read; the rewrite skips them",
        hint: "{cli} cluster digest   # shows whether the other members have intact copies",
        story: "The rewrite could not decrypt some old values, so it left them unchanged. These values were damaged or \
                forged.",
    }
    ClearRowsFound 1315 FaultFound {
        title: "some values are plaintext, invalid, or encrypted with a wrong DEK",
        state: "nothing was changed by this command",
        hint: "{cli} encryption rewrite   # moves values from old DEKs to the active DEK",
        story: "The command has checked the values of all members. Every value must have a valid format and use a \
                known DEK. After a finished rewrite, plaintext values are errors (EK-1313). A value is also wrong if \
                it still uses a DEK that had been replaced before that rewrite. The message shows how many wrong \
                values each member has.",
    }
    BudgetEnds 1316 Warnings {
        title: "a DEK will soon reach a limit: encryptions, node restarts or age",
        state: "data is safe; the leader rotates the DEK in time, except for the age limit",
        hint: "{cli} encryption rotate-dek --purpose storage   # or --purpose raft",
        story: "A DEK has three limits: the number of encryptions, the number of node restarts, and a recommended \
                maximum age. The DEK is too old, or will probably reach another limit within 30 days.",
    }
}
