//! The table of all settings. Each entry defines a flag, its help, an environment variable, a key of the configuration
//! file and a default.

use std::fmt::{self, Display};

use clap::{Arg, ArgAction};

use SettingKind::{Switch, Value, WithDefault};

enum SettingKind {
    /// A flag without a value. It is off by default.
    Switch,
    /// Contains the placeholder for the help.
    Value(&'static str),
    /// Contains the placeholder for the help, and the default.
    WithDefault(&'static str, &'static str),
}

macro_rules! settings {
    ($($(#[doc = $help:literal])+ $variant:ident $name:literal $kind:expr,)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum SettingName { $($variant,)* }

        impl SettingName {
            pub(super) const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The name in configuration files. The flag is `--` followed by this name.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            fn kind(self) -> SettingKind {
                match self { $(Self::$variant => $kind,)* }
            }

            fn help(self) -> &'static str {
                match self { $(Self::$variant => concat!($($help),+),)* }
            }
        }
    };
}

settings! {
    /// Name of this node; it cannot be changed later.
    NodeName "node-name" Value("NAME"),
    /// Directory for all data of this node; the node waits until it exists.
    DataDir "data-dir" Value("DIR"),
    /// Name of the cluster; required to create or join one.
    ClusterName "cluster-name" Value("NAME"),
    /// Address for clients and other nodes.
    Listen "listen" WithDefault("HOST:PORT", "127.0.0.1:50051"),
    /// Address at which other nodes can reach this node [default: the address of --listen].
    Advertise "advertise" Value("HOST:PORT"),
    /// Failure domain of this node, such as zone=a; the replicas of a range are kept in different domains.
    Locality "locality" Value("KEY=VALUE"),
    /// Address for /metrics, /healthz and /readyz, or "off".
    HttpListen "http-listen" WithDefault("HOST:PORT", "off"),
    /// Address for Redis clients, or "off".
    RedisListen "redis-listen" WithDefault("HOST:PORT", "off"),
    /// Address that Redis Cluster and Sentinel clients get for this node [default: the host of --advertise and the port
    /// of --redis-listen].
    RedisAdvertise "redis-advertise" Value("HOST:PORT"),
    /// Address for Redis Cluster clients, or "off". On this port, a node redirects each command to the leader of its
    /// key.
    RedisClusterListen "redis-cluster-listen" WithDefault("HOST:PORT", "off"),
    /// Address that clients get for that port [default: the host of --advertise and the port of
    /// --redis-cluster-listen].
    RedisClusterAdvertise "redis-cluster-advertise" Value("HOST:PORT"),
    /// Whether this node runs Lua scripts and functions while it is the leader. Use the same value on all nodes.
    RedisScripts "redis-scripts" WithDefault("on|off", "on"),
    /// Address for DynamoDB clients, or "off".
    DynamodbListen "dynamodb-listen" WithDefault("HOST:PORT", "off"),
    /// Address for SQS clients, or "off".
    SqsListen "sqs-listen" WithDefault("HOST:PORT", "off"),
    /// Address for S3 clients, or "off".
    S3Listen "s3-listen" WithDefault("HOST:PORT", "off"),
    /// Host name of the S3 port; clients can then also reach a bucket as BUCKET.NAME.
    S3Domain "s3-domain" Value("NAME"),
    /// Certificate of this node (PEM); TLS also requires --tls-key, --tls-ca and --access-file.
    TlsCert "tls-cert" Value("FILE"),
    /// Private key of the certificate; only its owner may have access to the file.
    TlsKey "tls-key" Value("FILE"),
    /// Certificates of the CAs that sign the certificates of nodes and clients (PEM).
    TlsCa "tls-ca" Value("FILE"),
    /// Certificate chain (PEM) of the ports for Redis, DynamoDB, SQS and S3, from any CA [default: that of --tls-cert].
    ClientTlsCert "client-tls-cert" Value("FILE"),
    /// Private key of --client-tls-cert.
    ClientTlsKey "client-tls-key" Value("FILE"),
    /// Ports that use no TLS, because a proxy ends it: any of redis, dynamodb, sqs and s3. Clients still need their
    /// credentials. Only the proxy may be able to reach these ports.
    BehindTlsProxy "behind-tls-proxy" Value("PROTOCOL,…"),
    /// File with the permitted certificates, tokens and access keys, and their roles (YAML).
    AccessFile "access-file" Value("FILE"),
    /// Create a cluster that contains only this node.
    Bootstrap "bootstrap" Switch,
    /// Create a cluster of these nodes; use the same list on each of them.
    BootstrapMembers "bootstrap-members" Value("NAME=HOST:PORT,…"),
    /// Wait until a running cluster adds this node with `elastickv-admin cluster add`.
    Join "join" Switch,
    /// Allow other machines to connect without TLS and authentication.
    AllowInsecure "allow-insecure" Switch,
    /// Log format: text or json.
    LogFormat "log-format" WithDefault("FORMAT", "text"),
    /// Log level: error, warn, info, debug, trace, or a filter such as elastickv_log=debug.
    LogLevel "log-level" WithDefault("LEVEL", "info"),
    /// Log client requests that take longer than this; "off" logs none.
    SlowRequest "slow-request" WithDefault("DURATION", "1s"),
    /// Interval between heartbeats of the leader.
    HeartbeatInterval "heartbeat-interval" WithDefault("DURATION", "150ms"),
    /// Election timeout; a failed leader is replaced within twice this time.
    ElectionTimeout "election-timeout" WithDefault("DURATION", "1s"),
    /// How long the leader serves reads without contacting the other members; "off" makes it contact them for every
    /// read. The limit is a fifth of the election timeout.
    ReadLease "read-lease" WithDefault("DURATION", "200ms"),
    /// Take a snapshot and purge the Raft log after this many entries; 0 disables it.
    SnapshotEntries "snapshot-entries" WithDefault("N", "500000"),
    /// Also take a snapshot when the new log entries are larger than both this size and a tenth of the store.
    SnapshotLogSize "snapshot-log-size" WithDefault("SIZE", "256MiB"),
    /// The snapshots of a smaller store contain a copy of its data. If a larger store is damaged, the node gets the
    /// data from another member.
    SnapshotCopyLimit "snapshot-copy-limit" WithDefault("SIZE", "64MiB"),
    /// Raft log entries to keep after a snapshot, up to the size that causes a snapshot.
    KeepLogEntries "keep-log-entries" WithDefault("N", "50000"),
    /// Free disk space below which writes are rejected.
    StorageReserve "storage-reserve" WithDefault("SIZE", "256MiB"),
    /// How long old versions stay readable before garbage collection removes them.
    GcRetention "gc-retention" WithDefault("DURATION", "10m"),
    /// Rows per second that garbage collection examines; 0 disables it.
    GcRate "gc-rate" WithDefault("N", "50000"),
    /// Bytes per second at which the node reads its files to find damage, and compares its data with other replicas; 0
    /// disables this scrub.
    ScrubRate "scrub-rate" WithDefault("SIZE", "4MiB"),
    /// Pause between two passes of the scrub.
    ScrubInterval "scrub-interval" WithDefault("DURATION", "24h"),
    /// How long a stopping node reports "not ready" before it closes its ports. It applies only if /readyz was
    /// requested within the last minute.
    ShutdownDelay "shutdown-delay" WithDefault("DURATION", "5s"),
    /// How long a stopping node waits for the running requests of DynamoDB, SQS and S3 clients.
    ShutdownTimeout "shutdown-timeout" WithDefault("DURATION", "60s"),
    /// Time limit for a request.
    RequestTimeout "request-timeout" WithDefault("DURATION", "5s"),
    /// Maximum number of connections; clients without a certificate can use at most half. The ports for Redis,
    /// DynamoDB, SQS and S3 each have a separate limit of the same size.
    MaxConnections "max-connections" WithDefault("N", "10000"),
    /// Memory for caches, requests and responses: at least 512MiB, or a share of the memory of the machine or the
    /// container.
    Memory "memory" WithDefault("SIZE|PERCENT", "50%"),
    /// Number of threads that handle connections and replication [default: the number of cores].
    WorkerThreads "worker-threads" Value("N"),
    /// Allow this node to encrypt data; requires --kek. `elastickv-admin encryption` starts the encryption.
    EncryptionEnabled "encryption-enabled" Switch,
    /// Accept no write until the cluster encrypts it, and enable encryption when this node leads. This cannot be
    /// undone.
    RequireEncryption "require-encryption" Switch,
    /// Key encryption key (KEK), which encrypts the data encryption keys (DEKs). Use file:/path, env:NAME (for tests),
    /// or a KMS URI (aws-kms://, gcp-kms://, vault-transit://, azure-kv://, pkcs11:).
    Kek "kek" Value("URI"),
    /// Old KEK during a KEK replacement; required until all DEKs are wrapped with the new KEK.
    KekPrevious "kek-previous" Value("URI"),
    /// File with the variables for a KMS, as lines NAME=VALUE. Unlike the environment, it can change while the node runs.
    KmsEnvFile "kms-env-file" Value("FILE"),
    /// Public keys in the format of age, separated by commas. The private half of each opens all backups without the KEK.
    RecoveryKeys "recovery-keys" Value("KEYS"),
    /// Do not warn if the KEK is on the same disk as the data. A stolen disk then reveals everything.
    AcceptKekBesideData "accept-kek-beside-data" Switch,
    /// Do not compress values before they are encrypted, so that their stored size reveals only their length.
    NoCompression "no-compression" Switch,
    /// When this node becomes the leader, rotate all DEKs that were created before this node started.
    RotateOnStartup "rotate-on-startup" Switch,
    /// Start even if this node has reached the maximum number of restarts for a DEK. You must then rotate the DEK.
    AcceptExhaustedEpoch "accept-exhausted-epoch" Switch,
}

impl SettingName {
    pub(super) fn default(self) -> Option<&'static str> {
        match self.kind() {
            Switch => Some("false"),
            Value(_) => None,
            WithDefault(_, default) => Some(default),
        }
    }

    pub(super) fn flag(self) -> Arg {
        let name = self.as_str();
        let variable = format!("ELASTICKV_{}", name.to_uppercase().replace('-', "_"));
        let help = self.help().trim().trim_end_matches('.');
        let flag = Arg::new(name).long(name).env(variable).help(help).action(ArgAction::Set);
        match self.kind() {
            Switch => flag.action(ArgAction::SetTrue),
            Value(placeholder) => flag.value_name(placeholder),
            WithDefault(placeholder, default) => {
                flag.value_name(placeholder).help(format!("{help} [default: {default}]"))
            }
        }
    }
}

impl Display for SettingName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
