#!/bin/sh
#: kek-leak.sh CLUSTER NEW_KEK OLD_KEK
#:
#: Use this runbook after a key encryption key (KEK) has leaked. Anyone with that KEK and an old disk or backup can
#: unwrap the data encryption keys (DEKs). So the runbook first replaces the KEK (kek-rotation.sh), and then replaces
#: every old DEK (rotate.sh).
#:
#: Old backups and disks can still be read with the old KEK. Destroy these backups and disks.
set -eu
. "$(dirname "$0")/common.sh"
arguments 3 "$@"
cluster=$1
here=$(dirname "$0")
right_cluster

# Prints the log index of the last `encryption rewrap-deks`, which encrypts the DEKs with a new KEK.
wrapped_at() {
    history=$(ask '/data/operations/*/{kind,state,ended_index}' encryption history --limit 200) || return
    printf '%s\n' "$history" | awk '$1 == "rewrap-deks" && $2 == "done" { print $3; exit }'
}
was=$(wrapped_at)
"$here/kek-rotation.sh" "$@"
wrapped=$(wrapped_at)
[ -n "$wrapped" ] || refuse "the operation history contains no rewrap"
keys=$(ask '/data/keys/*/{key_id,created_index}' encryption keys list)
before=$(printf '%s\n' "$keys" | awk -v at="$wrapped" '$2 + 0 < at + 0 { print $1 }')
for key in $before; do
    "$here/rotate.sh" "$cluster" "$key"
done
say "all old DEKs are retired; create a new backup and destroy the old ones"
# The user may have swapped NEW_KEK and OLD_KEK by mistake. OLD_KEK is then the KEK in use, and must not be destroyed.
# So the script says "destroy" only if it has really replaced the KEK.
if [ "$wrapped" != "$was" ]; then
    say "destroy $3"
else
    say "this run did not replace the KEK; '$EK_ADMIN encryption history' shows when that was done"
fi
say "every data key needs $2: KEEP IT"
