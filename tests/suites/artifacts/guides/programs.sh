# shellcheck shell=bash
# programs.sh NAME ARGUMENT...: the programs that the pages call. run.sh puts them on the PATH.
set -euo pipefail

ports=(--http-port "$HTTP_PORT" --redis-port "$REDIS_PORT" --dynamodb-port "$DYNAMODB_PORT"
    --sqs-port "$SQS_PORT" --s3-port "$S3_PORT" --redis-cluster-port "$REDIS_CLUSTER_PORT")

# Adds the free ports, ends the commands that wait for Ctrl-C, and confirms changes of the cluster in CONFIRM.
admin() {
    case " $* " in
    ' cluster init '*) set -- "$@" "${ports[@]}" ;;
    ' backup drill '*) set -- "$@" --server "$SERVER" ;;
    ' --context new '*) CONFIRM=new ;;
    *' --watch '*) set -- "$@" --deadline 3s ;;
    ' ui '*)
        exec 3< <(exec "$ADMIN" "$@")
        grep -m 1 '^http://' <&3
        kill $!
        return
        ;;
    esac
    if [[ -n ${CONFIRM-} && $* != *--dry-run* && $("$ADMIN" "$@" --help) == *'--expect-cluster <'* ]]; then
        set -- "$@" --yes --expect-cluster "$CONFIRM"
    fi
    exec "$ADMIN" "$@"
}

# on_node NAME start|stop|disable|restart|kill. A node inherits a lock, so the lock is free when the node has ended.
on_node() {
    local node=$WORK/nodes/$1
    case $2 in
    stop | disable | restart) kill "$(<"$node.pid")" ;;
    kill) kill -KILL "$(<"$node.pid")" ;;
    esac
    exec 9>"$node.lock"
    flock --wait 120 9
    if [[ $2 == *start ]]; then
        "$SERVER" --config "$HOME"/*/nodes/"$1"/elastickv.yaml >>"$node.log" 2>&1 &
        echo $! >"$node.pid"
    fi
}

program=$1
shift
case $program in
elastickv)
    [[ $1 != dev ]] || set -- "$@" --port "$GRPC_PORT" "${ports[@]}"
    exec "$SERVER" "$@"
    ;;
elastickv-admin) admin "$@" ;;
on-node) on_node "$@" ;;
ssh) on_node "$1" "$3" ;; # ssh NAME systemctl ACTION
runuser) exec "${@:4}" ;; # runuser -u USER -- COMMAND
journalctl) cat "$WORK"/nodes/n*.log ;;
python3) exec "$PYTHON" -B "$@" ;;
esac
