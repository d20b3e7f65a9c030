#!/bin/sh
#: lost-sidecar.sh CLUSTER NODE DATA_DIR
#: lost-sidecar.sh --offline CLUSTER NODE DATA_DIR
#:
#: Recreates the sidecar (encryption/keys.json), which holds the encryption keys of a node. Use the script if a node
#: fails with SidecarMissing, SidecarDamaged or SidecarBehindRaftLog. Run it on the machine of the node, as root or as
#: the user that runs the node. The keys come from the store of the node or from the leader. The old sidecar is kept
#: next to the new one.
#:
#: --offline uses only the data directory of the node. Use this option if the cluster has no leader because too many
#: nodes are down. Run the script on each node that lost its sidecar, then start the other nodes.
#:
#: Exit status:
#:   3  parts of the data directory were restored from an old copy; use replace-node.sh instead
#:   5  there is no leader; the output shows how to continue with --offline
set -eu
. "$(dirname "$0")/common.sh"
offline=""
if [ "${1-}" = --offline ]; then
    offline=yes
    shift
fi
arguments 3 3 "$@"
cluster=$1 name=$2 data_dir=$3

# resync OPTION...: recreates the sidecar. Runs as the user of the node, so that the node can read the new file.
resync() {
    owner=$(other_owner "$data_dir/identity.json") || return
    set -- "$EK_ADMIN" "$@" encryption resync-sidecar --data-dir "$data_dir"
    [ -z "$owner" ] || set -- runuser -u "$owner" -- "$@"
    say "$*"
    "$@"
}

# explain_no_leader STATUS: explains what to do if there is no leader (exit status 5).
explain_no_leader() {
    [ "$1" -eq 5 ] || exit "$1"
    say "cannot check the earlier registrations of $name, because there is no leader"
    say "if the cluster cannot elect a leader without $name, run: $0 --offline $cluster $name $data_dir"
    exit 5
}

right_directory "$data_dir" "$name"

if [ -n "$offline" ]; then
    on_node "$name" stop
    (unset ELASTICKV_ENDPOINT && resync --context none)
    on_node "$name" start
    say "$name has a sidecar again; start the other nodes, then run: $EK_ADMIN cluster wait --for member=$name:ready"
    exit 0
fi
right_cluster || explain_no_leader $?
on_node "$name" stop
resync || explain_no_leader $?
on_node "$name" start
await "member=$name:ready"
in_sync "$name"
say "$name is ready and in sync"
