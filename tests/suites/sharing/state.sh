# shellcheck shell=sh
# Prints what the commands in cli/tests/changes.txt can change.
set -e
show() { "${admin:?}" --query "$@"; }
show /data/settings audit status
show /data/cluster/schedule backup list
show '/data/backups/*/id' backup list
show '/data/members/*/{name,part,draining}' cluster status
show /data/placement/settings cluster status
show '/data/members/*/log' cluster log-level
show /data context list
show '/data/operations/*/operation_id' encryption history
show /data/job/begun_at encryption rewrite status
"$admin" encryption policy -o short
show /data/pairs kv list
show /data/quotas quota list
show '/data/ranges/*/{range_id,group_id}' range list
show /data/allows_public_data s3 list
show '/data/messages/*/body' sqs show jobs
show /data user list
show /data user issuer list
ls . trial trial/nodes
cat trial/*.crt
