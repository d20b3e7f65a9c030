#!/bin/sh
#: check-settings.sh CLUSTER FILE review|drift
#:
#: Lets the cluster check a settings file, and prints the plan of `cluster apply --prune`. It changes nothing.
#:   review  for a pull request: succeeds if the cluster would accept the file
#:   drift   for a nightly job: succeeds only if the cluster already matches the file
#:
#: Exit status:
#:   2, 3  the file is not valid, or the cluster would refuse it; the error names the line
#:   9     with drift: the cluster differs from the file
set -eu
. "$(dirname "$0")/common.sh"
arguments 3 3 "$@"
cluster=$1 file=$2 mode=$3
case $mode in review | drift) ;; *) wrong_usage "the last argument must be review or drift" ;; esac

# A preview writes no secret. With a directory for them, the file may have new users without a source for their secrets.
secrets=$(mktemp -d)
trap 'rmdir "$secrets"' EXIT
signals_end_it
ended=0
ek cluster apply -f "$file" --prune --secrets-dir "$secrets" --expect-cluster "$cluster" --dry-run || ended=$?
case $mode:$ended in
review:9) say "the cluster would accept $file; review the plan above" ;;
*) exit "$ended" ;;
esac
