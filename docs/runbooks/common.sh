# shellcheck shell=sh
# Functions shared by the runbooks. This file is sourced, not executed.
#
# Runbooks are idempotent: they read the state of the cluster and run only the missing steps. They use exit statuses and
# JSON fields (`--query`), and never parse text output.
#
#   ELASTICKV_ENDPOINT  addresses of members: HOST:PORT,HOST:PORT
#   EK_ADMIN            command to use instead of elastickv-admin, such as a script that adds certificates or a token
#   EK_NODE             command that stops and starts nodes, see README.md
#   EK_PATIENCE         how long to wait for a node (default 10m)
#   EK_REWRITE_PATIENCE how long to wait for a rewrite (default 24h)
#   EK_REASON           reason for the operation history and the audit log (default: name of the runbook)

: "${EK_ADMIN:=elastickv-admin}"
: "${EK_PATIENCE:=10m}"
: "${EK_REWRITE_PATIENCE:=24h}"
: "${EK_REASON:=runbook $(basename "$0" .sh)}"
# The runbook sets this variable to the expected cluster name.
: "${cluster:=}"

# Prints the help of the runbook: its lines that start with "#:".
usage() {
    sed -n 's/^#: \{0,1\}//p' "$0"
}

# arguments FEWEST MOST "$@": checks the number of arguments, and handles --help. Any other option is an error, because
# an operator who adds --dry-run expects that nothing changes.
arguments() {
    fewest=$1 most=$2
    shift 2
    for argument in "$@"; do
        case $argument in
        -h | --help) usage && exit 0 ;;
        -*) wrong_usage "unexpected option $argument" ;;
        esac
    done
    [ $# -ge "$fewest" ] || wrong_usage "an argument is missing"
    [ $# -le "$most" ] || wrong_usage "too many arguments"
}

# wrong_usage REASON: prints the help and the reason, and exits with status 2.
wrong_usage() {
    usage >&2
    say "$*; nothing was changed"
    exit 2
}

say() {
    printf '%s: %s\n' "$(basename "$0" .sh)" "$*" >&2
}

# refuse REASON: prints the reason and exits with status 3.
refuse() {
    say "refused: $*"
    exit 3
}

# ek COMMAND...: runs elastickv-admin and shows its output.
ek() {
    say "$*"
    "$EK_ADMIN" "$@"
}

# ask PATH COMMAND...: prints fields of the JSON output, one per line. Succeeds even if some members do not answer,
# and prints an error only if it fails.
ask() {
    path=$1
    shift
    ended=0
    { errors=$("$EK_ADMIN" --progress off --query "$path" "$@" 2>&1 >&3) || ended=$?; } 3>&1
    case $ended in 0 | 4 | 7) return 0 ;; esac
    printf '%s\n' "$errors" >&2
    return "$ended"
}

# change COMMAND...: runs a command that changes the cluster. Passes the expected cluster name and the reason.
change() {
    ek "$@" --expect-cluster "$cluster" --reason "$EK_REASON"
}

# step COMMAND...: like `change`, but adds --yes to confirm an irreversible step.
step() {
    change "$@" --yes
}

# again FUNCTION COMMAND...: calls `change` or `step` up to five times. Retries if there is no leader (exit status 5),
# after a conflict (11), and after a lost response (13). Only the last attempt prints its error.
again() {
    tries=0
    while :; do
        { held=$({ "$@" 2>&1 >&3 && echo "exit 0" || echo "exit $?"; } | hold_error); } 3>&1
        ended=${held##*exit } tries=$((tries + 1))
        case $tries:$ended in
        [1-4]:5 | [1-4]:11 | [1-4]:13) say "not possible yet (exit status $ended), retrying in 3 s" ;;
        *) printf '%s' "${held%exit *}" >&2 && return "${ended:-1}" ;;
        esac
        sleep 3
    done
}

# hold_error: copies its input to standard error, until an error or the exit status begins. The rest goes to standard
# output.
hold_error() {
    while IFS= read -r line; do
        case $line in 'error EK-'* | 'exit '*) printf '%s\n' "$line" && cat && return ;; esac
        printf '%s\n' "$line" >&2
    done
}

# gate STEP: waits up to 5 seconds for the preflight checks of STEP to pass. They can fail briefly after a restart.
gate() {
    tries=0
    while [ "$tries" -lt 5 ]; do
        ended=0
        "$EK_ADMIN" --progress off --query /ok encryption "$@" --dry-run >/dev/null 2>&1 || ended=$?
        [ "$ended" -eq 3 ] || return 0
        tries=$((tries + 1))
        sleep 1
    done
}

# await CONDITION...: waits for each condition. Fails with exit status 8 after a timeout.
await() {
    for condition in "$@"; do
        ek cluster wait --for "$condition" --deadline "$EK_PATIENCE"
    done
}

# right_cluster: checks that the endpoints belong to the expected cluster.
right_cluster() {
    found=$(ask /data/cluster_name cluster status) || return
    [ "$found" = "$cluster" ] || refuse "this is the cluster $found, not $cluster"
}

# no_pause: exits if the job that re-encrypts old data (the rewrite) is paused. The runbook would wait for it forever.
no_pause() {
    job=$(ask /data/job/state encryption rewrite status) || return
    [ "$job" != paused ] || refuse "a rewrite is paused; run '$EK_ADMIN encryption rewrite resume' or 'cancel'"
}

# of_directory DATA_DIR FIELD: prints a field of identity.json.
of_directory() {
    sed -n 's/.*"'"$2"'": *"\([^"]*\)".*/\1/p' "$1/identity.json"
}

# right_directory DATA_DIR NAME: checks that the data directory belongs to this node of the expected cluster.
right_directory() {
    found=$(of_directory "$1" cluster_name)
    [ "$found" = "$cluster" ] || refuse "$1 belongs to the cluster $found, not $cluster"
    found=$(of_directory "$1" node_name)
    [ "$found" = "$2" ] || refuse "$1 belongs to the node $found, not $2"
}

# other_owner PATH: prints the owner of PATH. Prints nothing if root owns PATH, or if the script does not run as root.
other_owner() {
    [ "$(id -u)" -eq 0 ] || return 0
    row=$(ls -ld "$1") || return
    printf '%s\n' "$row" | awk '$3 != "root" { print $3 }'
}

# node_command_exists NAME ACTION: checks EK_NODE.
node_command_exists() {
    [ -n "${EK_NODE-}" ] || refuse "cannot $2 $1: set EK_NODE to a command that starts and stops nodes, see README.md"
    command -v "$EK_NODE" >/dev/null || refuse "cannot $2 $1: the command in EK_NODE, $EK_NODE, is not found"
}

# on_node NAME ACTION SETTING...: stops or starts a node with the command in EK_NODE.
on_node() {
    node_command_exists "$1" "$2"
    say "node $*"
    "$EK_NODE" "$@"
}

leader() {
    ask /data/leader cluster status
}

# of NAME PATH COMMAND...: runs `ask PATH COMMAND...`, finds the line that starts with NAME, and prints the rest of it.
of() {
    word=$1
    shift
    # A pipe would hide the exit status of `ask`, so the output goes into a variable first.
    rows=$(ask "$@") || return
    printf '%s\n' "$rows" | awk -v word="$word" '$1 == word { sub(/^[^ ]+ /, ""); print }'
}

# signals_end_it: turns a signal into a normal exit, so that the EXIT trap runs.
signals_end_it() {
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 143' TERM
}

# in_order: prints the members in restart order: learners, voters, leader.
in_order() {
    rows=$(ask '/data/members/*/{name,part,role}' cluster status) || return
    printf '%s\n' "$rows" |
        awk '{ print ($2 == "learner" ? 1 : $3 == "leader" ? 3 : 2), $1 }' | sort | awk '{ print $2 }'
}

# all_in_service start SETTING...: starts stopped members and undrains drained members. An interrupted run may have left
# members stopped or drained. Without this step, the runbook would wait for them until it times out.
all_in_service() {
    rows=$(ask '/data/members/*/{name,answered,draining}' cluster status) || return
    silent=$(printf '%s\n' "$rows" | awk '$2 == "false" { print $1 }')
    drained=$(printf '%s\n' "$rows" | awk '$3 == "true" { print $1 }')
    for name in $silent; do
        on_node "$name" "$@" || say "$name could not be started"
    done
    for name in $drained; do
        change cluster undrain "$name"
    done
    [ -z "$silent$drained" ] || await ready
}

# restarted NAME SETTING...: drains and restarts the member NAME; its replicas stay. Before and after the restart, waits
# until all members and replicas are ready. If the script is interrupted, `put_back` undrains the member.
restarted() {
    node_command_exists "$1" restart
    await ready
    restarting=$1
    shift
    trap put_back EXIT
    signals_end_it
    change cluster drain "$restarting" --leaders-only
    on_node "$restarting" restart "$@"
    await "member=$restarting:ready" ready
    trap - EXIT HUP INT TERM
}

put_back() {
    ended=$?
    trap - EXIT INT TERM
    # Continue even if the terminal is closed and messages cannot be printed.
    trap '' HUP PIPE
    say "$restarting may still be drained" || :
    change cluster undrain "$restarting" ||
        say "after it has been started, run '$EK_ADMIN cluster undrain $restarting'" || :
    exit "$ended"
}

# in_sync NAME: checks that the member's sidecar (its file of encryption keys) matches the state of the leader.
in_sync() {
    sidecar=$(of "$1" '/data/members/*/{name,sidecar}' encryption status) || return
    [ "$sidecar" = in-sync ] && return
    say "the sidecar of $1 is $sidecar"
    return 9
}

# replace_kek NEW OLD [--leaked]
replace_kek() {
    new=$1 old=$2
    shift 2
    right_cluster
    all_in_service start
    order=$(in_order)
    for name in $order; do on_node "$name" configure --kek "$new" --kek-previous "$old"; done
    again step encryption replace-kek "$@" --deadline "$EK_REWRITE_PATIENCE"
    for name in $order; do on_node "$name" configure --kek "$new"; done
    say "every data key needs $new: KEEP IT"
}
