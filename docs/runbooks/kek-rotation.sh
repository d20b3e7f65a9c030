#!/bin/sh
#: kek-rotation.sh CLUSTER NEW_KEK OLD_KEK
#:
#: Replaces the key encryption key (KEK), without a restart. The script gives every node both KEKs, runs
#: `encryption replace-kek`, and then removes the old KEK from the settings. NEW_KEK and OLD_KEK are URIs such as
#: file:/mnt/keys/kek-2. If you have moved an alias in a KMS, OLD_KEK has the permanent id of the old key.
#:
#: The runbook can be repeated. Read its last line before you destroy a KEK.
#:
#: Exit status:
#:   3  a member is not prepared, both KEKs are the same, or the old KEK is still needed
set -eu
. "$(dirname "$0")/common.sh"
arguments 3 3 "$@"
cluster=$1
replace_kek "$2" "$3"
