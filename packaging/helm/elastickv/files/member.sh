#!/bin/sh
# Makes a pod a member. `prepare` runs before the server, and `manage` runs beside it. Only these two see the CA key.
#
# The cluster never accepts a member again that has lost its data. So a pod with an empty volume gets a new name, and
# replaces the member at its address.
set -eu
umask 077
data=/var/lib/elastickv node=/run/elastickv/node private=/run/manager/ca
host=$POD.$DOMAIN
endpoints=$(seq 0 $((VOTERS - 1)) | sed "s/.*/$CLUSTER-&.$DOMAIN:50051/" | paste -s -d ,)
if [ "${POD##*-}" -lt "$VOTERS" ]; then part=voter; else part=learner; fi

fail() { echo "$*" >&2 && exit 1; }

admin() {
    elastickv-admin --endpoint "$endpoints" --progress off \
        --tls-ca $private/ca.crt --tls-cert $private/manager.crt --tls-key $private/manager.key "$@"
}

prepare() {
    rm -rf $node $private
    mkdir $node $private
    cp /secret/ca.crt /secret/ca.key $private
    elastickv-admin certs client manager --dir $private >/dev/null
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
    if [ -z "$name" ] && [ $part = voter ] && ! admin cluster members >/dev/null 2>&1; then
        name=$POD
    elif [ -z "$name" ]; then
        name=$POD-$(date +%s)
        touch $private/is-new
    fi
    # If the cluster exists but is down, the server itself refuses to create a second one.
    start="join: true"
    if [ "$name" = "$POD" ]; then
        start="bootstrap-members: $(echo "$endpoints" | sed -E 's/([^,.]+)[^,]*/\1=&/g')"
    fi
    elastickv-admin certs node "$name" --cluster-name "$CLUSTER" --dir $private --host "$host,$HOSTS" >/dev/null
    cp "$private/$name.crt" $node/node.crt
    cp "$private/$name.key" $node/node.key
    cp $private/ca.crt $node
    [ -n "$KEK_URI" ] || cp /secret/kek $node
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
    members=$(admin cluster members) || return
    lost=$(echo "$members" | awk -v address="$host:50051" -v name="$name" '$2 == address && $1 != name { print $1 }')
    # An old volume that comes back must not displace its successor.
    if [ -n "$lost" ] && [ -e $private/is-new ]; then
        admin cluster remove "$lost" --yes --expect-cluster "$CLUSTER" --reason "$POD has lost its volume" || return
    fi
    admin cluster add "$name=$host:50051" --$part
}

manage() {
    trap 'exit 0' TERM
    name=$(sed -n 's/^node-name: //p' $node/elastickv.yaml)
    until become_member; do sleep 2; done
    while true; do
        sleep 86400 &
        wait $!
        elastickv-admin certs renew --dir $private >/dev/null
        cp "$private/$name.crt" $node/new.crt
        mv $node/new.crt $node/node.crt
    done
}

"$1"
