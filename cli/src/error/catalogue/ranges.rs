//! Errors and warnings about ranges and their placement. docs/ranges.md explains the terms.

super::entries! {
    UnknownRange 2101 Usage {
        title: "there is no range with this id",
        state: "nothing was changed",
        hint: "{cli} range list",
        story: "The id is wrong, or the range was merged with another one. The id of a merged range is never used \
                again. With --key, you can select a range by one of its keys instead.",
    }
    NotAdjacent 2102 Refused {
        title: "the ranges are not adjacent",
        state: "nothing was changed",
        hint: "{cli} range list   # the first range must end where the second one starts",
        story: "Two ranges can be merged only if the end key of the first range is the start key of the second one.",
    }
    InvalidPlacement 2103 Refused {
        title: "the data cannot be placed as requested",
        state: "nothing was changed",
        hint: "{cli} cluster status   # shows the members and the placement settings",
        story: "A placement setting is out of bounds, or the requested nodes cannot store the data. The message shows \
                the reason. A range never moves back to the control group (group 1).",
    }
    RangeBusy 2105 Conflict {
        title: "the range or its group takes part in a move",
        state: "nothing was changed by this command",
        hint: "{cli} cluster status   # shows the running moves; then run the command again",
        story: "A group takes part in only one move at a time. Also, at the end of a move, requests for the moved keys \
                wait until the new group has taken over. The command has retried until its --deadline.",
    }
    MoveFailed 2106 Refused {
        title: "the move has failed",
        state: "no data is lost; the range stays in its old group",
        hint: "{cli} doctor   # then run the command again",
        story: "The cluster has cancelled the move, and deletes the partial copy. Typical causes are a group without a \
                leader, a full disk, or a transaction that holds its locks for too long.",
    }
    MovesGoOn 2107 StillGoing {
        title: "the command stopped waiting for data to move",
        state: "the servers continue to move the data",
        hint: "{cli} cluster status   # shows the running moves",
        story: "The command stopped waiting: its --deadline passed, you interrupted it, or you used --no-wait. To wait \
                again, run the same command again.",
    }
    RangesUnavailable 2108 NotConnected {
        title: "ranges are unavailable, because their group has no working majority",
        state: "requests for these ranges fail, and so do new gRPC transactions",
        hint: "{cli} doctor   # shows the cause; for the affected keys, see: {cli} range list --unhealthy",
        story: "A group needs a majority of its replicas. Without a majority, the cluster cannot rebuild the missing \
                replicas either. Start the members that are down, and do not remove them. If their disks are lost, \
                `cluster recover` continues with the remaining replicas, or with a backup.",
    }
    RangesUnderReplicated 2109 Warnings {
        title: "ranges have fewer working replicas than they should",
        state: "the ranges are available, but tolerate fewer failures",
        hint: "{cli} range list --unhealthy",
        story: "A member is down, or a replica is still being built. If a member stays down for the time set by \
                `cluster rebalance --dead-after`, the cluster rebuilds its replicas on other members. If you remove \
                the member, the rebuild starts at once. The rebuild needs a member that has no replica of the group \
                yet.",
    }
    ReplicaBroken 2110 Warnings {
        title: "a member runs, but one of its replicas is missing or does not work",
        state: "the data is safe as long as a majority of the replicas of the group works",
        hint: "read the server log of that member; then: {cli} cluster rebalance   # waits for the replacement, \
               which begins after --dead-after",
        story: "The member should have a replica of a group, but the replica is missing, cannot be opened, or has no \
                contact with its leader. The warning is normal for a short time after a restart. If placement is \
                enabled, the cluster replaces a lost replica after the time set by `cluster rebalance --dead-after`.",
    }
    PlacementStands 2111 Warnings {
        title: "placement is paused, or a move is stuck",
        state: "no data is lost, but the cluster may not become balanced",
        hint: "{cli} cluster status   # shows the moves and their errors",
        story: "While placement is paused, the cluster only rebuilds lost replicas and drains nodes. A move is stuck \
                if it has made no progress for a minute. Typical causes are a member that is down, or a full disk.",
    }
    LinkCut 2112 Warnings {
        title: "a member cannot reach another member that is running",
        state: "requests take a detour through other replicas; one more failure can stop a group",
        hint: "check the firewall and the routes between these machines, and the address in --advertise",
        story: "In a cluster with data groups, each member regularly calls the others. If it cannot reach the leader \
                of a data group, it sends its requests through another replica. A member that cannot reach the \
                leader of the control group also misses changes of ranges and keys.",
    }
}
