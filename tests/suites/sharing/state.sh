# shellcheck shell=sh
# Prints what the commands in cli/tests/changes.txt can change. A command may fail, for example without TLS.
show() { "${admin:?}" --query "$@"; }
# The local files and the backup target.
find . \( -name data -o -name kubernetes -o -name .cache -o -name elastickv-admin \) -prune -o -type f -exec cksum {} + | sort
show '/data/members/*/{name,part,draining}' cluster status
# Without a majority, each other command would wait until its deadline.
show /ok cluster wait --for leader --deadline 20s || exit 0
show /data/settings cluster export
show '/data/backups/*/id' backup list
show '/data/members/*/log' cluster log-level
show /data context list
show '/data/operations/*/operation_id' encryption history
show '/data/job/{begun_at,rate}' encryption rewrite status
show /data/pairs kv list
show '/data/entries/*/key/text' redis list
show '/data/ranges/*/{range_id,group_id}' range list
show '/data/messages/*/body' sqs show jobs
show '/data/messages/*/body' sqs show jobs-failed
show /data/users user list
show /data user issuer list
