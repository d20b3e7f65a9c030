#!/bin/sh
#: restore.sh CLUSTER BACKUP KEK NODE ADDRESS DATA_DIR
#:
#: Creates the first node of a new cluster from a backup, and starts the node. CLUSTER is the name of the new cluster.
#: KEK is the URI of the key encryption key that the backup needs. The new node uses the same KEK. Run the script on the
#: machine of the node, as the user that will run the node. If only root can read the KEK (as with the systemd unit),
#: run the script as root instead. Set ELASTICKV_ENDPOINT to ADDRESS.
#:
#: Exit status (in these cases, nothing is written):
#:   3   DATA_DIR belongs to another node, or to the cluster that was backed up
#:   9   the backup is damaged
#:   12  KEK is not the key of this backup
set -eu
. "$(dirname "$0")/common.sh"
arguments 6 "$@"
cluster=$1 backup=$2 kek=$3 name=$4 address=$5 data_dir=$6

say "backup verify $backup"
from=$("$EK_ADMIN" --query /data/cluster_id backup verify "$backup" --kek "$kek")
# As root, `backup restore` refuses a directory of another user. So the script temporarily makes root the owner of
# DATA_DIR. Afterwards, it gives the directory and all files to the original owner. If DATA_DIR did not exist before,
# systemd sets the owner when it starts the node.
owner=""
[ ! -d "$data_dir" ] || owner=$(other_owner "$data_dir/.")
if [ -e "$data_dir/identity.json" ]; then
    # A restore writes identity.json last. If the file names the new node, an earlier run has finished the restore.
    right_directory "$data_dir" "$name"
    found=$(of_directory "$data_dir" cluster_id)
    [ "$found" != "$from" ] || refuse "$data_dir belongs to the original cluster; use an empty directory"
else
    if [ -n "$owner" ]; then
        trap 'chown "$owner" "$data_dir/."' EXIT
        signals_end_it
        chown root "$data_dir/."
    fi
    ek backup restore "$backup" --data-dir "$data_dir" --node-name "$name" --address "$address" \
        --cluster-name "$cluster" --kek "$kek"
fi
if [ -n "$owner" ]; then
    chown -R "$owner" "$data_dir/."
    trap - EXIT HUP INT TERM
fi
on_node "$name" start --kek "$kek"
await ready
right_cluster
ek encryption status
say "$cluster is ready; add other nodes with 'cluster add-learner' and 'cluster promote'"
