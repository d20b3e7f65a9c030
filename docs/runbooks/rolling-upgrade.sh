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
#: Exit status:
#:   8  some members were not ready within EK_PATIENCE
set -eu
. "$(dirname "$0")/common.sh"
arguments 1 "$@"
cluster=$1 build=${2-}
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
say "all members of $cluster were restarted"
