#!/bin/sh
#: rotate.sh CLUSTER KEY_ID
#:
#: Replaces a data encryption key (DEK). The runbook creates a new DEK, encrypts the data with it, and retires the old
#: DEK. List the keys with `elastickv-admin encryption keys list`. If the runbook is repeated with the same KEY_ID, it
#: does not rotate twice.
#:
#: Exit status:
#:   3  a member does not answer, or the DEK is still needed; see the output
#:   8  encrypting the old data again took longer than EK_REWRITE_PATIENCE; it continues in the background
set -eu
. "$(dirname "$0")/common.sh"
arguments 2 2 "$@"
cluster=$1 key=$2
right_cluster

# state_of KEY_ID: prints "PURPOSE STATE".
state_of() {
    of "$1" '/data/keys/*/{key_id,purpose,state}' encryption keys list --all
}

state=$(state_of "$key")
case $state in
'') refuse "there is no DEK $key; give the full id in decimal" ;;
*' retired')
    say "key $key is already retired"
    exit 0
    ;;
esac

no_pause

in_use() {
    case $state in *' active' | *' installed') ;; *) return 1 ;; esac
}

# Rotate until the key is no longer in use. The loop checks the state of the key, because a response can get lost. A key
# in the state "installed" is not active yet. One rotation activates that key, and a second one replaces it.
tries=0 ended=0
while in_use; do
    if [ "$tries" -ge 5 ]; then
        [ "$ended" -eq 0 ] || exit "$ended"
        refuse "key $key is still ${state#* }"
    fi
    tries=$((tries + 1)) before=$state ended=0
    change encryption rotate-dek --purpose "${state% *}" || ended=$?
    case $ended in 0 | 5 | 8 | 11 | 13) ;; *) exit "$ended" ;; esac
    # Wait until the new state is visible. With the old state, the loop would rotate a second time.
    for _ in 1 2 3 4 5; do
        state=$(state_of "$key")
        [ "$state" = "$before" ] || break
        sleep 1
    done
done
again step encryption retire-dek --key-id "$key" --prepare --deadline "$EK_REWRITE_PATIENCE"
say "key $key is retired"
