#!/bin/sh
#: kek-rotation.sh CLUSTER NEW_KEK OLD_KEK
#:
#: Replaces the key encryption key (KEK): restarts every node with both KEKs, rewraps all DEKs, and restarts every
#: node with the new KEK only. NEW_KEK and OLD_KEK are URIs such as file:/etc/elastickv/kek-2. This machine must be
#: able to read the new KEK. Keep the old KEK as long as a backup needs it (elastickv-admin backup needs-keys).
#:
#: If an alias in a KMS was moved, NEW_KEK is the alias, and OLD_KEK is the URI with the permanent id of the old key.
#:
#: The runbook can be repeated; it restarts only nodes that need it. The last line of the output names the KEK in use.
#: Read it before you destroy a KEK.
#:
#: Exit status:
#:   3   both KEKs are the same
#:   12  the new KEK cannot be used
set -eu
. "$(dirname "$0")/common.sh"
arguments 3 "$@"
cluster=$1 new=$2 old=$3
right_cluster
# A label is "VERSION KEY". In a KMS, the version identifies only the URI, and the key is the permanent id.
label=$(ask '/data/kek/{version,key}' kms check "$new")
# This machine may be unable to read the old KEK.
old_label=$(ask '/data/kek/{version,key}' kms check "$old" 2>/dev/null) || old_label=""
version=${label%% *} was=${old_label%% *}
# The version also matches for a copy of a file. The permanent id also matches for an alias.
[ "$version" != "$was" ] || refuse "both are the same wrapping key"
case $new in
file:* | env:*) ;;
*) [ "${label#* }" != "${old_label#* }" ] || refuse "both are the same wrapping key" ;;
esac

# Prints the labels of the DEKs that are not wrapped with the new KEK. Retired DEKs have no label.
other_labels() {
    labels=$(ask '/data/keys/*/{kek/version,kek/key}' encryption keys list) || return
    printf '%s\n' "$labels" | grep -vxF -e "$label" -e '- -' || :
}

# with NAME: prints "VERSION PREVIOUS_VERSION" of the KEKs that the member uses.
with() {
    of "$1" '/data/members/*/{name,kek/version,previous_kek/version}' encryption status
}

# With both KEKs, a member can start no matter which one wrapped its DEKs.
all_in_service start --kek "$new" --kek-previous "$old"
changed=""
others=$(other_labels)

# prepared VERSION PREVIOUS_VERSION: whether a member has the new KEK, and also the old one if a DEK needs it. After
# an alias was moved, a member has the new version without a restart.
prepared() {
    [ "$1" = "$version" ] || return 1
    [ -n "$others" ] || return 0
    [ "$2" != - ] && [ "$2" = "${was:-$2}" ]
}
order=$(in_order)
for name in $order; do
    has=$(with "$name")
    if prepared "${has% *}" "${has#* }"; then
        say "$name has the new KEK already"
    else
        restarted "$name" --kek "$new" --kek-previous "$old"
        changed=yes
    fi
done

others=$(other_labels)
if [ -n "$others" ]; then
    change encryption rewrap-deks
    changed=yes
    others=$(other_labels)
    [ -z "$others" ] || refuse "a DEK is not wrapped with the new KEK; see '$EK_ADMIN encryption keys list'"
fi

# Old logs and snapshots may still need the old KEK (warning EK-1509). This is known only if all members answer.
needed() {
    codes=$("$EK_ADMIN" --progress off --query '/warnings/*/code' encryption status) || return
    case $codes in *EK-1509*) echo yes ;; esac
}
old_is_needed=$(needed)
if [ -n "$old_is_needed" ]; then
    change cluster snapshot --all --purge
    old_is_needed=$(needed)
    [ -z "$old_is_needed" ] || refuse "the old KEK is still needed; '$EK_ADMIN encryption status' shows by which member"
fi

order=$(in_order)
for name in $order; do
    has=$(with "$name")
    case $has in
    "$version -") ;;
    *)
        restarted "$name" --kek "$new"
        changed=yes
        ;;
    esac
done
# If the arguments were swapped, there is nothing to change either, and NEW_KEK is the KEK in use.
if [ -n "$changed" ]; then
    say "$cluster no longer needs $old, but older backups do"
else
    say "nothing was changed"
fi
say "every data key needs $new: KEEP IT"
