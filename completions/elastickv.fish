# Print an optspec for argparse to handle cmd's options that are independent of any subcommand.
function __fish_elastickv_global_optspecs
    string join \n node-name= data-dir= cluster-name= listen= advertise= locality= http-listen= redis-listen= redis-advertise= redis-cluster-listen= redis-cluster-advertise= redis-scripts= dynamodb-listen= sqs-listen= s3-listen= s3-domain= tls-cert= tls-key= tls-ca= client-tls-cert= client-tls-key= behind-tls-proxy= access-file= bootstrap bootstrap-members= join config= allow-insecure log-format= log-level= slow-request= heartbeat-interval= election-timeout= read-lease= snapshot-entries= snapshot-log-size= snapshot-copy-limit= keep-log-entries= storage-reserve= gc-retention= gc-rate= scrub-rate= scrub-interval= shutdown-delay= shutdown-timeout= request-timeout= max-connections= memory= worker-threads= encryption-enabled require-encryption kek= kek-previous= kms-env-file= recovery-keys= accept-kek-beside-data no-compression rotate-on-startup accept-exhausted-epoch h/help
end

function __fish_elastickv_needs_command
    # Figure out if the current invocation already has a command.
    set -l cmd (commandline -opc)
    set -e cmd[1]
    argparse -s (__fish_elastickv_global_optspecs) -- $cmd 2>/dev/null
    or return
    if set -q argv[1]
        # Also print the command, so this can be used to figure out what it is.
        echo $argv[1]
        return 1
    end
    return 0
end

function __fish_elastickv_using_subcommand
    set -l cmd (__fish_elastickv_needs_command)
    test -z "$cmd"
    and return 1
    contains -- $cmd[1] $argv
end

complete -c elastickv -n "__fish_elastickv_needs_command" -l node-name -d 'Name of this node; it cannot be changed later' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l data-dir -d 'Directory for all data of this node; the node waits until it exists' -r -F
complete -c elastickv -n "__fish_elastickv_needs_command" -l cluster-name -d 'Name of the cluster; required to create or join one' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l listen -d 'Address for clients and other nodes [default: 127.0.0.1:50051]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l advertise -d 'Address at which other nodes can reach this node [default: the address of --listen]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l locality -d 'Failure domain of this node, such as zone=a; the replicas of a range are kept in different domains' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l http-listen -d 'Address for /metrics, /healthz and /readyz, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l redis-listen -d 'Address for Redis clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l redis-advertise -d 'Address that Redis Cluster and Sentinel clients get for this node [default: the host of --advertise and the port of --redis-listen]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l redis-cluster-listen -d 'Address for Redis Cluster clients, or "off". On this port, a node redirects each command to the leader of its key [default: off]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l redis-cluster-advertise -d 'Address that clients get for that port [default: the host of --advertise and the port of --redis-cluster-listen]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l redis-scripts -d 'Whether this node runs Lua scripts and functions while it is the leader. Use the same value on all nodes [default: on]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l dynamodb-listen -d 'Address for DynamoDB clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l sqs-listen -d 'Address for SQS clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l s3-listen -d 'Address for S3 clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l s3-domain -d 'Host name of the S3 port; clients can then also reach a bucket as BUCKET.NAME' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l tls-cert -d 'Certificate of this node (PEM); TLS also requires --tls-key, --tls-ca and --access-file' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l tls-key -d 'Private key of the certificate; only its owner may have access to the file' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l tls-ca -d 'Certificates of the CAs that sign the certificates of nodes and clients (PEM)' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l client-tls-cert -d 'Certificate chain (PEM) of the ports for Redis, DynamoDB, SQS and S3, from any CA [default: that of --tls-cert]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l client-tls-key -d 'Private key of --client-tls-cert' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l behind-tls-proxy -d 'Ports that use no TLS, because a proxy ends it: any of redis, dynamodb, sqs and s3. Clients still need their credentials. Only the proxy may be able to reach these ports' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l access-file -d 'File with the permitted certificates, tokens and access keys, and their roles (YAML)' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l bootstrap-members -d 'Create a cluster of these nodes; use the same list on each of them' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l config -d 'Configuration file (YAML, with the same names as the flags). Relative paths in it start at its directory' -r -F
complete -c elastickv -n "__fish_elastickv_needs_command" -l log-format -d 'Log format: text or json [default: text]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l log-level -d 'Log level: error, warn, info, debug, trace, or a filter such as elastickv_log=debug [default: info]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l slow-request -d 'Log client requests that take longer than this; "off" logs none [default: 1s]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l heartbeat-interval -d 'Interval between heartbeats of the leader [default: 150ms]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l election-timeout -d 'Election timeout; a failed leader is replaced within twice this time [default: 1s]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l read-lease -d 'How long the leader serves reads without contacting the other members; "off" makes it contact them for every read. The limit is a fifth of the election timeout [default: 200ms]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l snapshot-entries -d 'Take a snapshot and purge the Raft log after this many entries; 0 disables it [default: 500000]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l snapshot-log-size -d 'Also take a snapshot when the new log entries are larger than both this size and a tenth of the store [default: 256MiB]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l snapshot-copy-limit -d 'The snapshots of a smaller store contain a copy of its data. If a larger store is damaged, the node gets the data from another member [default: 64MiB]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l keep-log-entries -d 'Raft log entries to keep after a snapshot, up to the size that causes a snapshot [default: 50000]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l storage-reserve -d 'Free disk space below which writes are rejected [default: 256MiB]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l gc-retention -d 'How long old versions stay readable before garbage collection removes them [default: 10m]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l gc-rate -d 'Rows per second that garbage collection examines; 0 disables it [default: 50000]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l scrub-rate -d 'Bytes per second at which the node reads its files to find damage, and compares its data with other replicas; 0 disables this scrub [default: 4MiB]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l scrub-interval -d 'Pause between two passes of the scrub [default: 24h]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l shutdown-delay -d 'How long a stopping node reports "not ready" before it closes its ports. It applies only if /readyz was requested within the last minute [default: 5s]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l shutdown-timeout -d 'How long a stopping node waits for the running requests of DynamoDB, SQS and S3 clients [default: 60s]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l request-timeout -d 'Time limit for a request [default: 5s]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l max-connections -d 'Maximum number of connections; clients without a certificate can use at most half. The ports for Redis, DynamoDB, SQS and S3 each have a separate limit of the same size [default: 10000]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l memory -d 'Memory for caches, requests and responses: at least 512MiB, or a share of the memory of the machine or the container [default: 50%]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l worker-threads -d 'Number of threads that handle connections and replication [default: the number of cores]' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l kek -d 'Key encryption key (KEK), which encrypts the data encryption keys (DEKs). Use file:/path, env:NAME (for tests), or a KMS URI (aws-kms://, gcp-kms://, vault-transit://, azure-kv://, pkcs11:)' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l kek-previous -d 'Old KEK during a KEK replacement; required until all DEKs are wrapped with the new KEK' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l kms-env-file -d 'File with the variables for a KMS, as lines NAME=VALUE. Unlike the environment, it can change while the node runs' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l recovery-keys -d 'Public keys in the format of age, separated by commas. The private half of each opens all backups without the KEK' -r
complete -c elastickv -n "__fish_elastickv_needs_command" -l bootstrap -d 'Create a cluster that contains only this node'
complete -c elastickv -n "__fish_elastickv_needs_command" -l join -d 'Wait until a running cluster adds this node with `elastickv-admin cluster add`'
complete -c elastickv -n "__fish_elastickv_needs_command" -l allow-insecure -d 'Allow other machines to connect without TLS and authentication'
complete -c elastickv -n "__fish_elastickv_needs_command" -l encryption-enabled -d 'Allow this node to encrypt data; requires --kek. `elastickv-admin encryption` starts the encryption'
complete -c elastickv -n "__fish_elastickv_needs_command" -l require-encryption -d 'Accept no write until the cluster encrypts it, and enable encryption when this node leads. This cannot be undone'
complete -c elastickv -n "__fish_elastickv_needs_command" -l accept-kek-beside-data -d 'Do not warn if the KEK is on the same disk as the data. A stolen disk then reveals everything'
complete -c elastickv -n "__fish_elastickv_needs_command" -l no-compression -d 'Do not compress values before they are encrypted, so that their stored size reveals only their length'
complete -c elastickv -n "__fish_elastickv_needs_command" -l rotate-on-startup -d 'When this node becomes the leader, rotate all DEKs that were created before this node started'
complete -c elastickv -n "__fish_elastickv_needs_command" -l accept-exhausted-epoch -d 'Start even if this node has reached the maximum number of restarts for a DEK. You must then rotate the DEK'
complete -c elastickv -n "__fish_elastickv_needs_command" -s h -l help -d 'Print help'
complete -c elastickv -n "__fish_elastickv_needs_command" -f -a "run" -d 'Run the node (default)'
complete -c elastickv -n "__fish_elastickv_needs_command" -f -a "dev" -d 'Run a single node for development. It has its own KEK, and listens on loopback by default'
complete -c elastickv -n "__fish_elastickv_needs_command" -f -a "config" -d 'Inspect the settings without starting the node'
complete -c elastickv -n "__fish_elastickv_needs_command" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l node-name -d 'Name of this node; it cannot be changed later' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l data-dir -d 'Directory for all data of this node; the node waits until it exists' -r -F
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l cluster-name -d 'Name of the cluster; required to create or join one' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l listen -d 'Address for clients and other nodes [default: 127.0.0.1:50051]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l advertise -d 'Address at which other nodes can reach this node [default: the address of --listen]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l locality -d 'Failure domain of this node, such as zone=a; the replicas of a range are kept in different domains' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l http-listen -d 'Address for /metrics, /healthz and /readyz, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l redis-listen -d 'Address for Redis clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l redis-advertise -d 'Address that Redis Cluster and Sentinel clients get for this node [default: the host of --advertise and the port of --redis-listen]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l redis-cluster-listen -d 'Address for Redis Cluster clients, or "off". On this port, a node redirects each command to the leader of its key [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l redis-cluster-advertise -d 'Address that clients get for that port [default: the host of --advertise and the port of --redis-cluster-listen]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l redis-scripts -d 'Whether this node runs Lua scripts and functions while it is the leader. Use the same value on all nodes [default: on]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l dynamodb-listen -d 'Address for DynamoDB clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l sqs-listen -d 'Address for SQS clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l s3-listen -d 'Address for S3 clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l s3-domain -d 'Host name of the S3 port; clients can then also reach a bucket as BUCKET.NAME' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l tls-cert -d 'Certificate of this node (PEM); TLS also requires --tls-key, --tls-ca and --access-file' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l tls-key -d 'Private key of the certificate; only its owner may have access to the file' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l tls-ca -d 'Certificates of the CAs that sign the certificates of nodes and clients (PEM)' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l client-tls-cert -d 'Certificate chain (PEM) of the ports for Redis, DynamoDB, SQS and S3, from any CA [default: that of --tls-cert]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l client-tls-key -d 'Private key of --client-tls-cert' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l behind-tls-proxy -d 'Ports that use no TLS, because a proxy ends it: any of redis, dynamodb, sqs and s3. Clients still need their credentials. Only the proxy may be able to reach these ports' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l access-file -d 'File with the permitted certificates, tokens and access keys, and their roles (YAML)' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l bootstrap-members -d 'Create a cluster of these nodes; use the same list on each of them' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l config -d 'Configuration file (YAML, with the same names as the flags). Relative paths in it start at its directory' -r -F
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l log-format -d 'Log format: text or json [default: text]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l log-level -d 'Log level: error, warn, info, debug, trace, or a filter such as elastickv_log=debug [default: info]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l slow-request -d 'Log client requests that take longer than this; "off" logs none [default: 1s]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l heartbeat-interval -d 'Interval between heartbeats of the leader [default: 150ms]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l election-timeout -d 'Election timeout; a failed leader is replaced within twice this time [default: 1s]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l read-lease -d 'How long the leader serves reads without contacting the other members; "off" makes it contact them for every read. The limit is a fifth of the election timeout [default: 200ms]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l snapshot-entries -d 'Take a snapshot and purge the Raft log after this many entries; 0 disables it [default: 500000]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l snapshot-log-size -d 'Also take a snapshot when the new log entries are larger than both this size and a tenth of the store [default: 256MiB]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l snapshot-copy-limit -d 'The snapshots of a smaller store contain a copy of its data. If a larger store is damaged, the node gets the data from another member [default: 64MiB]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l keep-log-entries -d 'Raft log entries to keep after a snapshot, up to the size that causes a snapshot [default: 50000]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l storage-reserve -d 'Free disk space below which writes are rejected [default: 256MiB]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l gc-retention -d 'How long old versions stay readable before garbage collection removes them [default: 10m]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l gc-rate -d 'Rows per second that garbage collection examines; 0 disables it [default: 50000]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l scrub-rate -d 'Bytes per second at which the node reads its files to find damage, and compares its data with other replicas; 0 disables this scrub [default: 4MiB]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l scrub-interval -d 'Pause between two passes of the scrub [default: 24h]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l shutdown-delay -d 'How long a stopping node reports "not ready" before it closes its ports. It applies only if /readyz was requested within the last minute [default: 5s]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l shutdown-timeout -d 'How long a stopping node waits for the running requests of DynamoDB, SQS and S3 clients [default: 60s]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l request-timeout -d 'Time limit for a request [default: 5s]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l max-connections -d 'Maximum number of connections; clients without a certificate can use at most half. The ports for Redis, DynamoDB, SQS and S3 each have a separate limit of the same size [default: 10000]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l memory -d 'Memory for caches, requests and responses: at least 512MiB, or a share of the memory of the machine or the container [default: 50%]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l worker-threads -d 'Number of threads that handle connections and replication [default: the number of cores]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l kek -d 'Key encryption key (KEK), which encrypts the data encryption keys (DEKs). Use file:/path, env:NAME (for tests), or a KMS URI (aws-kms://, gcp-kms://, vault-transit://, azure-kv://, pkcs11:)' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l kek-previous -d 'Old KEK during a KEK replacement; required until all DEKs are wrapped with the new KEK' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l kms-env-file -d 'File with the variables for a KMS, as lines NAME=VALUE. Unlike the environment, it can change while the node runs' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l recovery-keys -d 'Public keys in the format of age, separated by commas. The private half of each opens all backups without the KEK' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l bootstrap -d 'Create a cluster that contains only this node'
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l join -d 'Wait until a running cluster adds this node with `elastickv-admin cluster add`'
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l allow-insecure -d 'Allow other machines to connect without TLS and authentication'
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l encryption-enabled -d 'Allow this node to encrypt data; requires --kek. `elastickv-admin encryption` starts the encryption'
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l require-encryption -d 'Accept no write until the cluster encrypts it, and enable encryption when this node leads. This cannot be undone'
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l accept-kek-beside-data -d 'Do not warn if the KEK is on the same disk as the data. A stolen disk then reveals everything'
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l no-compression -d 'Do not compress values before they are encrypted, so that their stored size reveals only their length'
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l rotate-on-startup -d 'When this node becomes the leader, rotate all DEKs that were created before this node started'
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -l accept-exhausted-epoch -d 'Start even if this node has reached the maximum number of restarts for a DEK. You must then rotate the DEK'
complete -c elastickv -n "__fish_elastickv_using_subcommand run" -s h -l help -d 'Print help'
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l dir -d 'Directory for the data and the KEK' -r -F
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l host -d 'Address to listen on, such as 0.0.0.0 inside a container. Everyone who reaches it has full access' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l bucket -d 'Create this S3 bucket if it is missing; can be repeated' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l queue -d 'Create this SQS queue if it is missing; can be repeated. NAME.fifo is a FIFO queue' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l port -d 'Port for clients' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l http-port -d 'Port for /metrics, /healthz and /readyz' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l redis-port -d 'Port for Redis clients [default: 6379, or any free port if 6379 is in use]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l redis-cluster-port -d 'Port for Redis Cluster clients [default: 7379, or any free port if 7379 is in use]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l dynamodb-port -d 'Port for DynamoDB clients [default: 8000, or any free port if 8000 is in use]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l sqs-port -d 'Port for SQS clients [default: 9324, or any free port if 9324 is in use]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l s3-port -d 'Port for S3 clients [default: 9000, or any free port if 9000 is in use]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -l encrypted -d 'Encrypt all data from the first write on. An existing directory is encrypted too'
complete -c elastickv -n "__fish_elastickv_using_subcommand dev" -s h -l help -d 'Print help'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and not __fish_seen_subcommand_from check help" -s h -l help -d 'Print help'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and not __fish_seen_subcommand_from check help" -f -a "check" -d 'Show all settings and the source of each value, and open each file that they name'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and not __fish_seen_subcommand_from check help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l node-name -d 'Name of this node; it cannot be changed later' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l data-dir -d 'Directory for all data of this node; the node waits until it exists' -r -F
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l cluster-name -d 'Name of the cluster; required to create or join one' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l listen -d 'Address for clients and other nodes [default: 127.0.0.1:50051]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l advertise -d 'Address at which other nodes can reach this node [default: the address of --listen]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l locality -d 'Failure domain of this node, such as zone=a; the replicas of a range are kept in different domains' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l http-listen -d 'Address for /metrics, /healthz and /readyz, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l redis-listen -d 'Address for Redis clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l redis-advertise -d 'Address that Redis Cluster and Sentinel clients get for this node [default: the host of --advertise and the port of --redis-listen]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l redis-cluster-listen -d 'Address for Redis Cluster clients, or "off". On this port, a node redirects each command to the leader of its key [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l redis-cluster-advertise -d 'Address that clients get for that port [default: the host of --advertise and the port of --redis-cluster-listen]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l redis-scripts -d 'Whether this node runs Lua scripts and functions while it is the leader. Use the same value on all nodes [default: on]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l dynamodb-listen -d 'Address for DynamoDB clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l sqs-listen -d 'Address for SQS clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l s3-listen -d 'Address for S3 clients, or "off" [default: off]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l s3-domain -d 'Host name of the S3 port; clients can then also reach a bucket as BUCKET.NAME' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l tls-cert -d 'Certificate of this node (PEM); TLS also requires --tls-key, --tls-ca and --access-file' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l tls-key -d 'Private key of the certificate; only its owner may have access to the file' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l tls-ca -d 'Certificates of the CAs that sign the certificates of nodes and clients (PEM)' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l client-tls-cert -d 'Certificate chain (PEM) of the ports for Redis, DynamoDB, SQS and S3, from any CA [default: that of --tls-cert]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l client-tls-key -d 'Private key of --client-tls-cert' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l behind-tls-proxy -d 'Ports that use no TLS, because a proxy ends it: any of redis, dynamodb, sqs and s3. Clients still need their credentials. Only the proxy may be able to reach these ports' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l access-file -d 'File with the permitted certificates, tokens and access keys, and their roles (YAML)' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l bootstrap-members -d 'Create a cluster of these nodes; use the same list on each of them' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l config -d 'Configuration file (YAML, with the same names as the flags). Relative paths in it start at its directory' -r -F
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l log-format -d 'Log format: text or json [default: text]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l log-level -d 'Log level: error, warn, info, debug, trace, or a filter such as elastickv_log=debug [default: info]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l slow-request -d 'Log client requests that take longer than this; "off" logs none [default: 1s]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l heartbeat-interval -d 'Interval between heartbeats of the leader [default: 150ms]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l election-timeout -d 'Election timeout; a failed leader is replaced within twice this time [default: 1s]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l read-lease -d 'How long the leader serves reads without contacting the other members; "off" makes it contact them for every read. The limit is a fifth of the election timeout [default: 200ms]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l snapshot-entries -d 'Take a snapshot and purge the Raft log after this many entries; 0 disables it [default: 500000]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l snapshot-log-size -d 'Also take a snapshot when the new log entries are larger than both this size and a tenth of the store [default: 256MiB]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l snapshot-copy-limit -d 'The snapshots of a smaller store contain a copy of its data. If a larger store is damaged, the node gets the data from another member [default: 64MiB]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l keep-log-entries -d 'Raft log entries to keep after a snapshot, up to the size that causes a snapshot [default: 50000]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l storage-reserve -d 'Free disk space below which writes are rejected [default: 256MiB]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l gc-retention -d 'How long old versions stay readable before garbage collection removes them [default: 10m]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l gc-rate -d 'Rows per second that garbage collection examines; 0 disables it [default: 50000]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l scrub-rate -d 'Bytes per second at which the node reads its files to find damage, and compares its data with other replicas; 0 disables this scrub [default: 4MiB]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l scrub-interval -d 'Pause between two passes of the scrub [default: 24h]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l shutdown-delay -d 'How long a stopping node reports "not ready" before it closes its ports. It applies only if /readyz was requested within the last minute [default: 5s]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l shutdown-timeout -d 'How long a stopping node waits for the running requests of DynamoDB, SQS and S3 clients [default: 60s]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l request-timeout -d 'Time limit for a request [default: 5s]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l max-connections -d 'Maximum number of connections; clients without a certificate can use at most half. The ports for Redis, DynamoDB, SQS and S3 each have a separate limit of the same size [default: 10000]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l memory -d 'Memory for caches, requests and responses: at least 512MiB, or a share of the memory of the machine or the container [default: 50%]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l worker-threads -d 'Number of threads that handle connections and replication [default: the number of cores]' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l kek -d 'Key encryption key (KEK), which encrypts the data encryption keys (DEKs). Use file:/path, env:NAME (for tests), or a KMS URI (aws-kms://, gcp-kms://, vault-transit://, azure-kv://, pkcs11:)' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l kek-previous -d 'Old KEK during a KEK replacement; required until all DEKs are wrapped with the new KEK' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l kms-env-file -d 'File with the variables for a KMS, as lines NAME=VALUE. Unlike the environment, it can change while the node runs' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l recovery-keys -d 'Public keys in the format of age, separated by commas. The private half of each opens all backups without the KEK' -r
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l bootstrap -d 'Create a cluster that contains only this node'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l join -d 'Wait until a running cluster adds this node with `elastickv-admin cluster add`'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l allow-insecure -d 'Allow other machines to connect without TLS and authentication'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l encryption-enabled -d 'Allow this node to encrypt data; requires --kek. `elastickv-admin encryption` starts the encryption'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l require-encryption -d 'Accept no write until the cluster encrypts it, and enable encryption when this node leads. This cannot be undone'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l accept-kek-beside-data -d 'Do not warn if the KEK is on the same disk as the data. A stolen disk then reveals everything'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l no-compression -d 'Do not compress values before they are encrypted, so that their stored size reveals only their length'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l rotate-on-startup -d 'When this node becomes the leader, rotate all DEKs that were created before this node started'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -l accept-exhausted-epoch -d 'Start even if this node has reached the maximum number of restarts for a DEK. You must then rotate the DEK'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from check" -s h -l help -d 'Print help'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "check" -d 'Show all settings and the source of each value, and open each file that they name'
complete -c elastickv -n "__fish_elastickv_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c elastickv -n "__fish_elastickv_using_subcommand help; and not __fish_seen_subcommand_from run dev config help" -f -a "run" -d 'Run the node (default)'
complete -c elastickv -n "__fish_elastickv_using_subcommand help; and not __fish_seen_subcommand_from run dev config help" -f -a "dev" -d 'Run a single node for development. It has its own KEK, and listens on loopback by default'
complete -c elastickv -n "__fish_elastickv_using_subcommand help; and not __fish_seen_subcommand_from run dev config help" -f -a "config" -d 'Inspect the settings without starting the node'
complete -c elastickv -n "__fish_elastickv_using_subcommand help; and not __fish_seen_subcommand_from run dev config help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c elastickv -n "__fish_elastickv_using_subcommand help; and __fish_seen_subcommand_from config" -f -a "check" -d 'Show all settings and the source of each value, and open each file that they name'
