#!/bin/sh
#: kek-leak.sh CLUSTER NEW_KEK OLD_KEK
#:
#: Use this runbook after a key encryption key (KEK) has leaked. It works like kek-rotation.sh. It also replaces all
#: data encryption keys (DEKs), waits for a new backup, and lists the credentials that you must rotate.
set -eu
. "$(dirname "$0")/common.sh"
arguments 3 3 "$@"
cluster=$1
replace_kek "$2" "$3" --leaked
