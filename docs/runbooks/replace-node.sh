#!/bin/sh
#: replace-node.sh CLUSTER OLD NEW ADDRESS
#:
#: Replaces the node OLD by the node NEW. NEW is a name that was never used in this cluster. ADDRESS is the address of
#: the new node. The runbook starts the new node with --join, adds it as a learner, and promotes it after it has caught
#: up. Then the runbook removes the old node permanently. The old node may be down. If it runs and placement is
#: enabled, its replicas move to other members first.
#:
#: NEW needs its configuration and its certificate first. For a cluster from `cluster init`, this command writes them,
#: and says where to copy them: elastickv-admin cluster add NEW=ADDRESS --dir DIR --no-wait
#:
#: Exit status:
#:   3  the cluster would lose its majority, NEW cannot be started, or NEW is already a member with another address
set -eu
. "$(dirname "$0")/common.sh"
arguments 4 4 "$@"
cluster=$1 old=$2 new=$3 address=$4
[ "$new" != "$old" ] || refuse "$old cannot replace itself: NEW must be a name that was never used"
right_cluster

part_of() {
    of "$1" '/data/members/*/{name,part}' cluster status
}

was=$(part_of "$old")
is=$(part_of "$new")
if [ -z "$is" ]; then
    # If OLD is mistyped, the script would add a node without removing one.
    [ -n "$was" ] || refuse "neither $old nor $new is a member"
    on_node "$new" start --join ||
        refuse "$new could not be started; if it has no files yet, run: $EK_ADMIN cluster add $new=$address --dir DIR --no-wait"
    is=learner
fi
# This waits until the new node has started and caught up. If an earlier run added it, this verifies its address.
again change cluster add "$new"="$address" --learner --deadline "$EK_PATIENCE"
# Promote the new node if the old node is a voter. If the old node is already removed, the script cannot know whether it
# was a voter. The script then only tells the operator how to promote the new node.
case "$is $was" in
'learner voter') again change cluster promote "$new" ;;
'learner ') say "$old is no longer a member, and $new has no vote; to give it one, run: $EK_ADMIN cluster promote $new" ;;
esac
await "member=$new:ready"
if [ -n "$was" ]; then
    rows=$(ask '/data/members/*/{name,part,answered}' cluster status)
    majority=$(printf '%s\n' "$rows" | awk -v old="$old" '
        $1 != old && $2 == "voter" { stay++; if ($3 == "true") answer++ }
        END { if (2 * answer > stay) print "yes" }')
    [ -n "$majority" ] || refuse "without $old, the cluster would have no majority of reachable voters"
    state=$(of "$old" '/data/placement/nodes/*/{name,state}' cluster status)
    case $state in live | draining) again change cluster drain "$old" ;; esac
    leads=$(leader)
    if [ "$leads" = "$old" ]; then
        change cluster transfer-leader
    fi
    again step cluster remove "$old"
fi
# The machine of the old node may be down.
on_node "$old" stop || say "$old could not be stopped; make sure that it is not started again"
await "member=$old:absent" ready
say "$new has replaced $old; the name $old cannot be used again"
