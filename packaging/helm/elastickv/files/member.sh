#!/bin/sh
# Makes a pod a member. `prepare` runs before the server, and `manage` runs beside it.
# Only these two see the Secret from issue-certificates. The server gets a copy of its own certificate and key.
#
# The cluster never accepts a member again that has lost its data. So a pod with an empty volume takes a spare name, and
# replaces the member at its address.
set -eu
umask 077
data=/var/lib/elastickv node=/run/elastickv/node
host=$POD.$DOMAIN
endpoints=$(seq 0 $((VOTERS - 1)) | sed "s/.*/$CLUSTER-&.$DOMAIN:50051/" | paste -s -d ,)
if [ "${POD##*-}" -lt "$VOTERS" ]; then part=voter; else part=learner; fi

fail() { echo "$*" >&2 && exit 1; }

admin() {
    elastickv-admin --endpoint "$endpoints" --progress off \
        --tls-ca /certificates/ca.crt --tls-cert /certificates/manager.crt --tls-key /certificates/manager.key "$@"
}

# The exit status 7 means that some members have not answered.
list_members() { admin cluster status --query '/data/members/*/{name,address}' || [ $? = 7 ]; }

# Sets the name for an empty volume. Fails if the cluster cannot tell which names are used.
choose_name() {
    # A busy cluster may miss one request.
    if ! members=$(list_members 2>/dev/null || list_members); then
        [ $part = voter ] || return 1
        echo "no cluster answers, so this pod tries to create it with the other voters"
        name=$POD
        return
    fi
    spare=0
    while true; do
        spare=$((spare + 1))
        if echo "$members" | grep -q "^$POD-${spare}[[:space:]]"; then continue; fi
        # Without --yes, this command removes no member. It succeeds only if the name was removed earlier.
        answer=$(admin cluster remove "$POD-$spare" --reason "$POD looks for an unused name" </dev/null 2>&1) || break
    done
    # EK-0002 means that the name never belonged to a member.
    case $answer in *EK-0002*) ;; *) echo "$answer" >&2 && return 1 ;; esac
    name=$POD-$spare
    [ -e "/certificates/$name.crt" ] ||
        fail "$POD has no spare name left; run issue-certificates with --replicas $pods --spares $((spare + 4))"
    touch $node/is-new
}

# The copies are read-only, so that the server does not install a certificate that this script would overwrite.
copy_if_changed() { cmp -s "$1" "$2" || { cp -f "$1" "$2.new" && chmod a-w "$2.new" && mv -f "$2.new" "$2"; }; }

copy_certificates() {
    copy_if_changed "/certificates/$name.crt" $node/node.crt &&
        copy_if_changed "/certificates/$name.key" $node/node.key &&
        copy_if_changed /certificates/ca.crt $node/ca.crt
}

prepare() {
    pods=$((${POD##*-} + 1))
    [ ! -e /certificates/ca.key ] || fail "the Secret $CLUSTER-certificates contains ca.key; remove it from the Secret"
    [ -e "/certificates/$POD.crt" ] || fail "$POD has no certificate; run issue-certificates with --replicas $pods or more"
    [ -n "$KEK_URI" ] || [ -e /secret/kek ] || fail "the KEK is missing; set 'secret' to a Secret with the key kek"
    rm -rf $node
    mkdir $node
    # Each name has its own directory. A directory without a cluster id has never stored data.
    name=""
    [ -r $data ] || fail "$data is not readable"
    for dir in "$data/$POD"*; do
        [ -e "$dir" ] || continue
        # An unreadable volume is not an empty one.
        files=$(ls "$dir")
        case $files in *identity.json*) identity=$(cat "$dir/identity.json") ;; *) continue ;; esac
        case $identity in *'"cluster_id"'*) ;; *) continue ;; esac
        [ -z "$name" ] || fail "the volume has the data of two members, $name and ${dir##*/}; delete the removed one"
        name=${dir##*/}
    done
    deadline=$(($(date +%s) + 120))
    until [ -n "$name" ] || choose_name; do
        [ "$(date +%s)" -lt $deadline ] || fail "$POD cannot join; check that a majority of the voters is running"
        sleep 2
    done
    # If the cluster exists but is down, the server itself refuses to create a second one.
    start="join: true"
    if [ "$name" = "$POD" ]; then
        start="bootstrap-members: $(echo "$endpoints" | sed -E 's/([^,.]+)[^,]*/\1=&/g')"
    fi
    copy_certificates || fail "the member $name has no certificate; create it with" \
        "'elastickv-admin certs node $name --cluster-name $CLUSTER --host $host,...', and run issue-certificates"
    [ -n "$KEK_URI" ] || cp /secret/kek $node
    [ -d "$data/$name" ] || mkdir -m 700 "$data/$name"
    cat >$node/access.yaml <<END
certificates:
  - { name: operator, roles: [read, write, monitor, operate, admin] }
  - { name: manager, roles: [operate, admin] }
END
    cat >$node/elastickv.yaml <<END
node-name: $name
cluster-name: $CLUSTER
data-dir: $data/$name
advertise: $host:50051
listen: 0.0.0.0:50051
redis-listen: 0.0.0.0:6379
redis-cluster-listen: 0.0.0.0:7379
dynamodb-listen: 0.0.0.0:8000
sqs-listen: 0.0.0.0:9324
s3-listen: 0.0.0.0:9000
http-listen: 0.0.0.0:50080
$start
tls-ca: ca.crt
tls-cert: node.crt
tls-key: node.key
access-file: access.yaml
encryption-enabled: true
require-encryption: true
kek: "${KEK_URI:-file:./kek}"
END
    if [ -e /secret/kek-previous ]; then
        cp /secret/kek-previous $node
        echo "kek-previous: file:./kek-previous" >>$node/elastickv.yaml
    fi
    echo "this pod is the member $name"
}

become_member() {
    members=$(list_members) || return
    lost=$(echo "$members" | awk -v address="$host:50051" -v name="$name" '$2 == address && $1 != name { print $1 }')
    # An old volume that comes back must not displace its successor.
    if [ -n "$lost" ] && [ -e $node/is-new ]; then
        admin cluster remove "$lost" --yes --expect-cluster "$CLUSTER" --reason "$POD has lost its volume" || return
    fi
    admin cluster add "$name=$host:50051" --$part
}

# Applies the settings file whenever it or one of its secrets has changed. A failure is repeated until it succeeds.
apply_settings() {
    applied=""
    while sleep 10; do
        [ -e /script/settings.yaml ] || continue
        wanted=$(cat /script/settings.yaml /script/apply-options /run/user-secrets/* 2>/dev/null || true)
        [ "$wanted" != "$applied" ] || continue
        # shellcheck disable=SC2046
        if admin cluster apply -f /script/settings.yaml $(cat /script/apply-options) \
            --yes --expect-cluster "$CLUSTER" --reason "the values of the chart"; then
            applied=$wanted
        fi
    done
}

manage() {
    trap 'exit 0' TERM
    name=$(sed -n 's/^node-name: //p' $node/elastickv.yaml)
    until become_member; do sleep 2; done &
    if [ "${POD##*-}" = 0 ]; then apply_settings & fi
    while true; do
        copy_certificates || echo "cannot renew the certificate of $name; run issue-certificates" >&2
        sleep 10 &
        wait $!
    done
}

"$1"
