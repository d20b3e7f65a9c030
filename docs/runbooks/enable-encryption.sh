#!/bin/sh
#: enable-encryption.sh CLUSTER
#:
#: Encrypts a running cluster: first new values, then new log entries, then all old data. The cluster stays available.
#: Before you run the script, start every node with --encryption-enabled and the same key encryption key (--kek).
#:
#: The runbook can be repeated at any time.
#:
#: Exit status:
#:   3  a member failed the preflight checks; the output shows which one and why
#:   8  encrypting the old data took longer than EK_REWRITE_PATIENCE; it continues in the background
set -eu
. "$(dirname "$0")/common.sh"
arguments 1 1 "$@"
cluster=$1
right_cluster
no_pause

gate enable-storage-envelope
again step encryption enable-storage-envelope --deadline "$EK_PATIENCE"
gate enable-raft-envelope
again step encryption enable-raft-envelope --deadline "$EK_PATIENCE"

# A rewrite encrypts the old data. Exit status 11 means that an earlier rewrite is still running. That rewrite may miss
# plaintext that was logged after it began. So wait until it ends, and then start a new rewrite.
while :; do
    ended=0
    change encryption rewrite --deadline "$EK_REWRITE_PATIENCE" || ended=$?
    [ "$ended" -eq 11 ] || break
    ek encryption rewrite status --watch --deadline "$EK_REWRITE_PATIENCE"
done
[ "$ended" -eq 0 ] || exit "$ended"
encrypted=$(ask /data/job/log_encrypted encryption rewrite status)
[ "$encrypted" = true ] || refuse "the Raft log may still contain plaintext; run this again"
ek encryption status --verify
say "$cluster is encrypted; keep two copies of the KEK, away from nodes and backups"
