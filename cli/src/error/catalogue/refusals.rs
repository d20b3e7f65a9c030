//! Rejections by the cluster, and warnings about its members. For terms such as DEK and KEK, see docs/glossary.md.

super::entries! {
    GateRefused 1201 Refused {
        title: "a preflight check has failed",
        state: "nothing was changed",
        hint: "fix the listed problems, then run the command again",
        story: "Before an encryption operation, the leader checks every member. Each member must answer, support the \
                cluster version, and have encryption enabled. Each member must also have the same KEK and the same encryption \
                state as the leader. If a member is down, start it or remove it. You can run the same checks at any \
                time with `--dry-run`. A refused `retire-dek` may have one harmless effect: the old DEK can no \
                longer encrypt new data. The DEK can still decrypt data.",
    }
    GateWarns 1202 Warnings {
        title: "a preflight check has a warning",
        state: "the operation is allowed",
        hint: "correct the problem in the message; it does not prevent the operation",
        story: "Nothing prevents the operation, but there is a risk. For example, disk space is low, the clocks \
                differ, or a member is down. A member that is down gets the new DEK when it returns. A check also \
                warns if a node is close to its limit of 65,535 restarts with one DEK.",
    }
    MemberSilent 1203 Partial {
        title: "a member does not answer",
        state: "data is safe as long as each range keeps a majority of its replicas",
        hint: "start the member again with its own data directory; if that is not possible: {cli} doctor",
        story: "The member did not answer this command in time. `cluster status` shows when the leader last heard from \
                the member. Three voters tolerate the loss of one, and five voters tolerate the loss of two. If the \
                disk of the member is lost, remove the member and add a new node under a new name.",
    }
    ForeignCluster 1204 Refused {
        title: "the node belongs to another cluster",
        state: "nothing was changed",
        hint: "{cli} cluster status   # run it with each endpoint separately",
        story: "Either the endpoints belong to different clusters, or the node that you want to add already belongs to \
                another cluster. A node can join another cluster only with an empty data directory and a new name.",
    }
    WrongNode 1205 Refused {
        title: "an unexpected node answers at this address",
        state: "nothing was changed",
        hint: "correct the name or the address; the message says which node answers there",
        story: "A node answers at the member's address, but its name or its data directory is wrong. Either the \
                address is wrong, or the disk of the member was replaced. If the disk was replaced, remove the member \
                and add the node under a new name.",
    }
    NodeNameUsed 1206 Refused {
        title: "the node name was already used by an earlier member",
        state: "nothing was changed",
        hint: "start the node under a new name, and add it again",
        story: "Names of nodes cannot be reused, even after the member was removed. A new node with an old name would \
                not have the old Raft log. It could then vote twice in one election, or lose acknowledged entries.",
    }
    NotAVoter 1207 Refused {
        title: "the member has no vote",
        state: "nothing was changed",
        hint: "{cli} cluster promote NAME",
        story: "Only a voter can become the leader. `cluster promote` turns a learner into a voter, once the learner \
                has caught up with the leader.",
    }
    AlreadyAMember 1208 Refused {
        title: "a member with this name exists, but with a different address or role",
        state: "nothing was changed",
        hint: "{cli} cluster status",
        story: "There is already a member with this name, but its address or its role differs from the request.",
    }
    LastVoter 1209 Refused {
        title: "the last voter cannot be removed",
        state: "nothing was changed",
        hint: "{cli} cluster add NAME=HOST   # then remove the old voter",
        story: "Without a voter, the cluster would be lost. First add and promote another node.",
    }
    LaggingLearner 1210 Refused {
        title: "the member has not caught up",
        state: "nothing was changed",
        hint: "{cli} cluster wait --for learner-caught-up=NAME",
        story: "If a learner becomes a voter while it is far behind, the cluster may lose its quorum. If a voter \
                becomes the leader while it is far behind, writes stop until it has caught up. Wait until the column \
                LAG in `cluster status` is small.",
    }
    MembershipConflict 1211 Conflict {
        title: "the membership changed after the command had read it",
        state: "nothing was changed by this command",
        hint: "{cli} cluster status   # check whether you still need the change",
        story: "The list of members changed after this command had read it. Check the current members, and run the \
                command again if you still need the change.",
    }
    ChangeInProgress 1212 Conflict {
        title: "another membership change is in progress",
        state: "nothing was changed by this command",
        hint: "{cli} cluster wait --for ready   # then run the command again",
        story: "Only one membership change can run at a time. The earlier change is finished once a majority of the \
                voters has stored it.",
    }
    ClusterMismatch 1213 Refused {
        title: "the cluster is not the expected one",
        state: "nothing was changed",
        hint: "{cli} cluster status",
        story: "The command expected a different cluster. The expected cluster comes from --expect-cluster, from an \
                unfinished export, or from a data directory. Check the endpoints and the paths.",
    }
    StorageFull 1214 Refused {
        title: "the disk is full",
        state: "nothing was written",
        hint: "{cli} doctor   # shows what fills the disks",
        story: "If the free space is below --storage-reserve, a node rejects writes. Deletes and log purges still \
                work, because they free space. However, if the free space falls below 5/8 of the reserve, the node \
                also rejects deletes. It keeps the remaining space to apply committed entries. In that case, remove \
                other files or enlarge the disk. No restart is needed.",
    }
    NoSuccessor 1215 Refused {
        title: "no other voter can become the leader",
        state: "nothing was changed; the leader stays the same",
        hint: "{cli} cluster status",
        story: "The leadership can only be transferred to a voter that answers and is not far behind the leader.",
    }
    MemberNotReady 1216 Warnings {
        title: "a member is not ready",
        state: "data is safe as long as a majority of the voters is ready",
        hint: "{cli} cluster wait --for healthy",
        story: "The member answers, but it is not ready. It may be starting or catching up with the log. It may also \
                have been drained, or have a problem. The message shows the reasons.",
    }
    MemberLagging 1217 Warnings {
        title: "a member is behind its leader",
        state: "data is safe, but writes may stop if another member fails",
        hint: "{cli} cluster wait --for healthy   # if it lasts, check the disk and the network of the member",
        story: "A replica is current if it lacks less than 4 seconds and 128 MiB of writes. A member falls behind \
                while it is down, has a slow or full disk, or receives a snapshot.",
    }
    DiskLow 1219 Warnings {
        title: "the disk of a member is almost full",
        state: "the member rejects writes when its free space falls below --storage-reserve",
        hint: "{cli} doctor   # shows what fills the disk",
        story: "The free space is close to or below the reserve (--storage-reserve). Below this reserve, the node \
                rejects writes.",
    }
    MixedBuilds 1220 Warnings {
        title: "members run different builds",
        state: "data is not affected; different builds are normal during an upgrade",
        hint: "{cli} cluster status   # shows the builds; finish the upgrade",
        story: "Different builds are normal during a rolling upgrade, but all members should run the same build soon \
                afterwards.",
    }
    TwoLeaders 1221 Warnings {
        title: "two members report that they are the leader",
        state: "only the member with the higher term can commit entries",
        hint: "{cli} cluster wait --for leader",
        story: "For a moment after an election, the old leader may not know that it was replaced. If the warning \
                persists, the two members cannot reach each other.",
    }
    Stranger 1222 Warnings {
        title: "a node answers, but it is not a member",
        state: "the cluster does not use the data of this node",
        hint: "{cli} cluster add NAME=HOST   # or stop that node",
        story: "The node at this endpoint has not been added to the cluster yet, or it was removed.",
    }
    MembershipPending 1223 Warnings {
        title: "a membership change is not committed yet",
        state: "the change is complete once a majority of the voters has stored it",
        hint: "{cli} cluster wait --for ready",
        story: "The leader has proposed a new membership, and waits until a majority of the voters has stored the \
                change.",
    }
    EndpointSilent 1224 Warnings {
        title: "an endpoint does not answer",
        state: "the command used another node",
        hint: "remove the address from --endpoint, ELASTICKV_ENDPOINT or the context",
        story: "An endpoint does not answer, so the command used another endpoint. If no endpoint answers, the command \
                tries the member addresses that earlier commands have saved. In that case, the warning shows which \
                member and which cluster answered. Check that this is the correct cluster.",
    }
    NodeIdCollision 1226 Refused {
        title: "two node names have the same short id (a 16-bit hash)",
        state: "nothing was changed",
        hint: "give the new node another name",
        story: "The short id is a 16-bit hash of the node's name, and must be unique in a cluster. Collisions are \
                rare, so almost any other name will work.",
    }
    InvitationRefused 1227 Refused {
        title: "the node refuses to join the cluster",
        state: "nothing was changed",
        hint: "start the node with --join and an empty data directory, then run this command again",
        story: "A node can be added only if it was started with --join and does not belong to a cluster yet. The \
                message shows the answer of the node.",
    }
    HandOverFailed 1228 Refused {
        title: "the leadership transfer has failed",
        state: "no data is affected; a leader election may follow",
        hint: "{cli} cluster status   # the new leader must run, and must have caught up",
        story: "The leader asked a voter to take over, but the voter did not become the leader in time. The cluster \
                accepts writes again as soon as it has a leader. The old leader may be elected again.",
    }
    PinnedOtherwise 1229 Refused {
        title: "the node's cluster id differs from the cluster id in the context",
        state: "nothing was changed; the command only asked for the cluster id",
        hint: "check the endpoints; if the cluster was replaced on purpose: elastickv-admin context add NAME \
               --cluster-id ID --replace",
        story: "The context was created with --pin or --cluster-id, so it accepts only one cluster. The node at the \
                endpoint belongs to another cluster. Perhaps the address was reassigned, a tunnel points to the wrong \
                host, or the cluster was recreated. The command does not try other endpoints. Correct this endpoint \
                first.",
    }
    QuorumLoss 1230 Refused {
        title: "removing the member would leave the cluster without a quorum",
        state: "nothing was changed",
        hint: "start the members that are down, or remove them first: {cli} cluster remove NAME",
        story: "After the removal, too few voters would be running to form a majority. The cluster could not elect a \
                leader, and you could not undo the removal. For example, one of three voters is down, and you remove a \
                healthy voter. The cluster then needs both remaining voters, but only one is running. The message \
                lists the members that are down. If a listed member has lost its disk, remove that member first. The \
                same rule applies to each data group with a replica on the member. `cluster drain` moves these \
                replicas away.",
    }
    VersionUnsupported 1231 Refused {
        title: "a node has not confirmed that it supports the cluster version",
        state: "nothing was changed",
        hint: "{cli} cluster status -o wide   # then upgrade, start or remove the named nodes",
        story: "Each build supports a range of cluster versions. A new member must support the active version. \
                `cluster finalize-upgrade` raises the version only if every voter and every learner answers and \
                supports the new one.",
    }
    SlowWrites 1232 Warnings {
        title: "a disk is slow, or the commits of a group are",
        state: "data is safe; writes that need this disk or group wait for it",
        hint: "{cli} cluster activity   # shows the sync times, the lag and the load of each member",
        story: "A disk is slow if a write waits 2 seconds for it. It is also slow if each write waits a quarter of a \
                second, and half of the other members are four times as fast. Such a member hands over its \
                leaderships, if a majority is faster. A group is slow if its last three commits have each taken half \
                a second. Then the disks of a majority are slow, or the network is, or the members are overloaded.",
    }
    OperationRunning 1240 Conflict {
        title: "another encryption operation is running",
        state: "nothing was changed by this command",
        hint: "{cli} encryption status   # shows the operation; wait until it has ended, then try again",
        story: "Only one operation at a time can change the DEKs or the encryption stage. If an operation misses its \
                deadline, the leader ends the operation. `encryption status` shows what the running operation waits \
                for.",
    }
    OperationGivenUp 1241 Partial {
        title: "the servers ended the operation because it took too long",
        state: "completed steps stay in effect; the remaining steps had no effect",
        hint: "{cli} encryption status   # then run the command again without --op-id, to continue",
        story: "If an operation is not finished at its deadline, the leader ends the operation, so that other \
                operations can run. Completed steps are not undone. To run the remaining steps, run the command again \
                without --op-id.",
    }
    OperationIdSpent 1242 Usage {
        title: "the operation id was already used, is too old, or is from the future",
        state: "nothing was changed by this command",
        hint: "leave out --op-id, so that a new id is generated",
        story: "An operation id can be used for only one operation. The id must be a UUID of version 7, which contains \
                its creation time. The servers reject the id if this time is before the oldest operation that they \
                remember. They also reject the id if the time is more than ten minutes in the future. Without --op-id, \
                the command generates a valid id, even if the clock of this machine is wrong.",
    }
    UnknownOperation 1244 Usage {
        title: "unknown operation id",
        state: "nothing was changed",
        hint: "{cli} encryption history",
        story: "The servers know no current or past operation with this id.",
    }
    NotBootstrapped 1245 Refused {
        title: "the cluster has no DEKs yet",
        state: "nothing was changed",
        hint: "{cli} encryption enable-storage-envelope   # also creates the DEKs; or run: {cli} encryption bootstrap",
        story: "This operation needs data encryption keys (DEKs). `encryption bootstrap` creates them, and `encryption \
                enable-storage-envelope` includes this step.",
    }
    NotCapable 1247 Refused {
        title: "a node cannot take part in encryption",
        state: "nothing was changed",
        hint: "start the node with --encryption-enabled and the cluster's KEK, then: {cli} encryption status",
        story: "The node was started without encryption or without a KEK. \
                This error also occurs if the node has not registered with the leader. A node must register before it \
                can encrypt. Every member of an encrypted cluster must be able to encrypt and decrypt.",
    }
    NoWayBack 1249 Refused {
        title: "encryption cannot be disabled",
        state: "nothing was changed",
        hint: "{cli} encryption disable   # shows how to move the data to a new cluster",
        story: "Encryption cannot be undone in place. Export the data instead, and import it into a new cluster \
                without encryption. The export file is plaintext. Store the file securely, and destroy it after the \
                import.",
    }
}
