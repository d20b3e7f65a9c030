#!/bin/sh
#: rolling-upgrade.sh CLUSTER [BUILD]
#:
#: Restarts all members one by one while the cluster stays available: learners first, the leader last. Before you run
#: the script, install the new version on every machine. BUILD is the id of the new build, as in
#: `elastickv-admin cluster status -o wide`. The script skips members that already run BUILD.
#:
#: An interrupted run may leave members stopped or drained. The script first starts and undrains these members. Before
#: each restart, the script waits until all members and their replicas are ready. A member hands over only its
#: leadership, so no data moves unless a restart takes longer than `cluster rebalance --dead-after`.
#:
#: The script does not raise the cluster version, so you can roll back: install the previous build and run the script
#: again. When you no longer need a rollback, run `elastickv-admin cluster finalize-upgrade`.
#:
#: Exit status:
#:   8  some members were not ready within EK_PATIENCE
set -eu
. "$(dirname "$0")/common.sh"
arguments 1 2 "$@"
cluster=$1 build=${2-}
case $build in *.*) wrong_usage "BUILD is the id of a build, not a version such as $build" ;; esac
right_cluster

build_of() {
    of "$1" '/data/members/*/{name,build/sha}' cluster status
}

# wanted NAME: succeeds if BUILD was given and the member runs that build.
wanted() {
    [ -n "$build" ] || return 1
    runs=$(build_of "$1") || exit
    case $runs in "$build"*) return 0 ;; esac
    return 1
}

all_in_service start
order=$(in_order)
for name in $order; do
    if wanted "$name"; then
        say "$name already runs $build"
        continue
    fi
    restarted "$name"
    [ -z "$build" ] || wanted "$name" || refuse "$name was restarted and runs $runs, not $build"
done
await ready
if [ -n "$build" ]; then say "all members of $cluster run $build"; else say "all members of $cluster were restarted"; fi
active=$(ask /data/cluster_version cluster status)
supported=$(ask '/data/members/*/build/newest_cluster_version' cluster status)
newest=$(printf '%s\n' "$supported" | sort -n | head -n 1)
[ "$newest" = "$active" ] ||
    say "to raise the cluster version to $newest, run '$EK_ADMIN cluster finalize-upgrade'; it prevents a rollback"
