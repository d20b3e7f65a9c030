# shellcheck shell=bash
# run.sh FUNCTION PENDING SERVER ADMIN: runs the blocks of the documentation, which mod.rs has written to the directory
# PENDING. It deletes each block that has succeeded.
set -euo pipefail

here=$(dirname "$0")
root=$here/../../../..
pending=$2
unset "${!ELASTICKV_@}" "${!XDG_@}" "${!AWS_@}"
export WORK=${pending%/*}
# When the test ends, it kills the processes that have WORK in their command line.
export SERVER=$WORK/elastickv ADMIN=$WORK/elastickv-admin
export HOME=$WORK/home TMPDIR=$WORK PATH=$WORK/bin:$root/docs/runbooks:$PATH EK_ADMIN=$ADMIN no_proxy='*'
# The default may exceed the free space of the test machine.
export ELASTICKV_STORAGE_RESERVE=16MiB
mkdir "$HOME" "$WORK"/{bin,nodes}
ln -s "$3" "$SERVER"
ln -s "$4" "$ADMIN"
for program in elastickv elastickv-admin on-node ssh runuser journalctl python3; do
    printf '#!/bin/sh\nexec bash "%s" %s "$@"\n' "$here/programs.sh" $program >"$WORK/bin/$program"
    chmod +x "$WORK/bin/$program"
done
cd "$HOME"

substitute() {
    sed -E "
        s|127\.0\.0\.1:50051|127.0.0.1:$GRPC_PORT|g
        s|127\.0\.0\.1:50052|127.0.0.1:$GRPC2_PORT|g
        s|127\.0\.0\.1:50053|127.0.0.1:$GRPC3_PORT|g
        /certs node/!s|10\.0\.0\.(1[0-9])(:50051)?|127.0.0.\1:$GRPC_PORT|g
        s|--kek aws-kms:[^ ]+|--generate-kek --kek-in bundle|
        s| /backup/| $HOME/backup/|
        s|s3://backups/prod|file://$HOME/backups|
        s|/etc/elastickv/kek|$HOME/prod/kek|
        s|/var/lib/elastickv|${data_dir-}|
        s/--at ('[^']+ ago'|[0-9T:-]+Z)/--at ${restorable-}/
    " "$1"
}

# The steps that a page describes in words before a block.
before() {
    case $1 in
    *'encryption scan'*) stop_jobs ;;
    *'apply -f prod/settings.yaml'*)
        sed -n '/^users:/,/target:/p' "$root/docs/operator-guide/deploy.md" >example.yaml
        substitute example.yaml >prod/settings.yaml
        ;;
    *'cluster add n4'*) start_new_member 4 b ;;
    *'cluster add n5'*) start_new_member 5 c ;;
    *'cluster drain'*) elastickv-admin cluster rebalance --replicas 3 ;;
    *'backup drill'*) wait_for_backup ;;
    *'backup.py'*) cp "$root"/tests/python/{backup,envelopes}.py . ;;
    *'--context new backup restore s3:'*)
        # The last increment may be from the time in which config/mode was wrong.
        wait_for_backup "$(elastickv-admin kv put config/checked yes --query /data/commit_ts)"
        elastickv-admin cluster init new "m1=127.0.0.21:$GRPC_PORT" --kek "file:$HOME/prod/kek"
        on-node m1 start
        wait_until_ready --context new
        ;;
    *'restore rescued'*) cp -r backup/before-upgrade rescued ;;
    *'doctor --data-dir'*) on-node n3 stop ;;
    *resync-sidecar*)
        on-node n3 stop
        rm "$data_dir"/encryption/keys.json*
        ;;
    *replace-kek*)
        # The nodes cannot give a new KEK to a backup on the machine of the operator.
        elastickv-admin backup delete "$(basename backup/before-upgrade/2*)"
        elastickv-admin kms generate kek-2
        sed -i "s|^kek:|kek: file:$HOME/kek-2\nkek-previous:|" prod/nodes/*/elastickv.yaml
        ;;
    *'--lost n2,n3'*) for name in n2 n3; do on-node $name kill; done ;;
    esac
}

# The steps after a block, and the results that its exit status does not show.
after() {
    case $1 in
    *"echo 'no plaintext'"*) if grep -rls 4111-1111-1111-1111 elastickv-dev/data; then exit 1; fi ;;
    *'cluster init'*) for name in n1 n2 n3; do on-node $name start; done ;;
    *'restore --prefix config/'*) [[ $(elastickv-admin kv get config/mode) == right ]] ;;
    *'--context new'*) [[ $(elastickv-admin --context new kv get config/mode) == right ]] ;;
    *runuser*)
        on-node n3 start
        wait_until_ready
        ;;
    esac
}

pages() {
    local page block
    for page; do
        for block in "$pending/$page".*; do
            echo "=== ${block##*/}"
            before "$(<"$block")"
            substitute "$block" >"$WORK/block"
            set -x
            # shellcheck source=/dev/null
            . "$WORK/block"
            { set +x; } 2>/dev/null
            after "$(<"$block")"
            rm "$block"
        done
    done
}

wait_until_ready() {
    elastickv-admin "$@" cluster wait --for ready --deadline 2m
}

# wait_for_backup [TIMESTAMP]: sets `restorable` to the end of the scheduled backups, once they have this timestamp.
wait_for_backup() {
    local deadline=$((SECONDS + 120))
    while [[ ${restorable-} != [0-9]* ]] || ((restorable < ${1-0})); do
        ((SECONDS < deadline))
        restorable=$(elastickv-admin backup list --query '/data/windows/*/until_ts' | tail -n 1)
    done
}

start_new_member() {
    elastickv-admin cluster add "n$1=127.0.0.1$1:$GRPC_PORT" --dir prod --zone "$2" --no-wait
    on-node "n$1" start
}

stop_jobs() {
    for job in $(jobs -pr); do kill "$job"; done
    wait
}

# Creates the data that the examples name.
create_data() {
    elastickv-admin kv put config/mode right
    elastickv-admin user add loader 'all=*' --access-key >loader.txt
    python3 - <<'END'
import os, re, socket, ssl
import boto3

def secret(title):
    return re.search(rf"(?m)^{title} +(\S+)", open("loader.txt").read())[1]

def client(service):
    session = boto3.Session(secret("Access key id"), secret("Secret access key"), region_name="us-east-1")
    port = os.environ[f"{service.upper()}_PORT"]
    return session.client(service, endpoint_url=f"https://127.0.0.11:{port}", verify="prod/ca.crt")

client("s3").create_bucket(Bucket="photos")
client("sqs").create_queue(QueueName="jobs")
client("dynamodb").create_table(
    TableName="orders",
    BillingMode="PAY_PER_REQUEST",
    KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
    AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
)
redis = socket.create_connection(("127.0.0.11", os.environ["REDIS_PORT"]), timeout=60)
redis = ssl.create_default_context(cafile="prod/ca.crt").wrap_socket(redis, server_hostname="127.0.0.11")
redis.sendall(f"AUTH {secret('Token')}\r\nSET visits 1\r\n".encode())
assert redis.makefile("rb").read(10) == b"+OK\r\n+OK\r\n"
END
}

first_steps() {
    pages tutorial

    export CONFIRM=dev ELASTICKV_ENDPOINT=127.0.0.1:$GRPC_PORT
    elastickv dev &
    wait_until_ready
    elastickv-admin kv put greeting hello
    pages README
    stop_jobs
}

# `cluster init` encrypts from the start, so the page about encryption gets the cluster that is started by hand.
cluster_by_hand() {
    local -x CONFIRM=demo ELASTICKV_ENDPOINT=127.0.0.1:$GRPC_PORT
    elastickv-admin kms generate "$WORK/kek"
    ELASTICKV_ENCRYPTION_ENABLED=true ELASTICKV_KEK=file:$WORK/kek pages start
    elastickv-admin kv put secret a-canary-of-the-guide
    echo text:a-canary-of-the-guide >canaries
    data_dir=d1
    pages encrypt
    rm kek
}

operator_guide() {
    cluster_by_hand
    # This block needs the cluster of a later page.
    mv "$(grep -l 'certs renew' "$pending"/tls.*)" "$pending/renewal.1"
    pages tls kubernetes

    export CONFIRM=prod
    data_dir=$HOME/prod/nodes/n3/data
    mkdir backup backups
    pages deploy settings
    create_data
    # The next pages create these again.
    for name in shop prometheus; do elastickv-admin user remove $name; done
    elastickv-admin quota remove redis/0
    # From the page about members on, the cluster has data groups.
    pages members renewal users quotas audit audit-log backup
    elastickv-admin kv put config/mode wrong
    pages restore locked-backups
    on-node m1 stop
    pages console monitoring clocks troubleshooting startup-errors upgrade keys lost-majority
}

"$1"
