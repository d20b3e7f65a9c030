#!/bin/sh
#: kek-rotation.sh CLUSTER NEW_KEK OLD_KEK
#:
#: Replaces the key encryption key (KEK). The script restarts every node with both KEKs. It then wraps (encrypts) all
#: data encryption keys (DEKs) with the new KEK. Finally, it restarts every node without the old KEK. NEW_KEK and
#: OLD_KEK are URIs such as file:/etc/elastickv/kek-2. This machine must be able to read the new KEK. Keep the old KEK
#: as long as a backup needs it (elastickv-admin backup list).
#:
#: In a key management service (KMS), you can also replace the KEK by pointing its alias to a new key. In that case,
#: NEW_KEK is the alias, and OLD_KEK is a URI with the permanent id of the old key.
#:
#: The runbook can be repeated; it restarts only nodes that need it. The last line of the output names the KEK in use.
#: Read this line before you destroy a KEK.
#:
#: Exit status:
#:   3   both KEKs are the same
#:   12  the new KEK cannot be used
set -eu
. "$(dirname "$0")/common.sh"
arguments 3 "$@"
cluster=$1 new=$2 old=$3
right_cluster
# A label has two words: "VERSION KEY". For a KEK in a KMS, VERSION is derived from the URI, and KEY is the key's id.
label=$(ask '/data/kek/{version,key}' kms check "$new")
# If this machine cannot read the old KEK, its label stays empty.
old_label=$(ask '/data/kek/{version,key}' kms check "$old" 2>/dev/null) || old_label=""
version=${label%% *} was=${old_label%% *}
# Refuse if both URIs lead to the same KEK. For files, VERSION is then equal. For a KMS key and its alias, KEY is equal.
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

# Pass both KEKs, because the DEKs of a stopped member may be wrapped with either KEK.
all_in_service start --kek "$new" --kek-previous "$old"
changed=""
others=$(other_labels)

# prepared VERSION PREVIOUS_VERSION: succeeds if a member needs no restart. The member must have the new KEK. While some
# DEKs still use the old KEK, the member must also have the old KEK as --kek-previous.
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

# Old logs and snapshots may still need the old KEK (warning EK-1509). All members must answer this check.
needed() {
    codes=$("$EK_ADMIN" --progress off --query '/warnings/*/code' encryption status) || return
    case $codes in *EK-1509*) echo yes ;; esac
}
old_is_needed=$(needed)
if [ -n "$old_is_needed" ]; then
    change cluster snapshot --all --purge
    old_is_needed=$(needed)
    [ -z "$old_is_needed" ] || refuse "the old KEK is still needed; '$EK_ADMIN encryption status' names the member"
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
# The user may have swapped NEW_KEK and OLD_KEK by mistake. So the last line of output always names the KEK to keep.
if [ -n "$changed" ]; then
    say "$cluster no longer needs $old, but older backups do"
else
    say "nothing was changed"
fi
say "every data key needs $new: KEEP IT"
