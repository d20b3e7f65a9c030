#!/bin/sh
#: lost-majority.sh CLUSTER KEK NODE ADDRESS DATA_DIR SURVIVOR...
#:
#: Use this runbook if a majority of the voters has lost its data. It creates a new cluster and starts the first node.
#: CLUSTER is the name of the lost cluster; the new one gets the same name. KEK is the URI of the key encryption key of
#: the lost cluster. Pass "-" if that cluster had no keys. NODE, ADDRESS and DATA_DIR describe the new node. Stop the
#: remaining members and copy their data directories to this machine. Each SURVIVOR is one of these directories. Run the
#: script as the user that will run the node, and set ELASTICKV_ENDPOINT to ADDRESS.
#:
#: Acknowledged writes can be lost if no remaining member has them. To see which members are missing, first run
#: 'elastickv-admin recover SURVIVOR... --dry-run'.
#:
#: Exit status:
#:   3   DATA_DIR belongs to another node or to the lost cluster, or ranges have moved to data groups
#:   12  KEK is not the key of the lost cluster
set -eu
. "$(dirname "$0")/common.sh"
arguments 6 "$@"
cluster=$1 kek=$2 name=$3 address=$4 data_dir=$5
shift 5
[ "$kek" != - ] || kek=""

if [ -e "$data_dir/identity.json" ]; then
    # `recover` writes identity.json last. If the file names the new node, an earlier run has finished the recovery.
    right_directory "$data_dir" "$name"
    [ "$(of_directory "$data_dir" cluster_id)" != "$(of_directory "$1" cluster_id)" ] ||
        refuse "$data_dir belongs to the lost cluster; use a new directory"
else
    ek recover "$@" --data-dir "$data_dir" --node-name "$name" --address "$address" ${kek:+--kek "$kek"} \
        --yes --expect-cluster "$cluster"
fi
on_node "$name" start ${kek:+--kek "$kek"}
await ready
right_cluster
say "$cluster is ready; empty the data directories of the other nodes before you add them"
say "to add a node, start it with --join, then run 'cluster add-learner' and 'cluster promote'"
