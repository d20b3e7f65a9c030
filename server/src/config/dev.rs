//! `elastickv dev`: a single node for development, which needs no settings.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use elastickv_kek::KekUri;
use elastickv_sys::files::{Files, SystemFiles};
use elastickv_sys::private_files;
use elastickv_sys::random::SystemRandom;

use crate::config::Config;
use crate::exit::StopReason;

/// The files of the node.
#[derive(Debug)]
pub struct DevDirectory {
    pub data_dir: String,
    pub kek: KekUri,
}

impl DevDirectory {
    /// Creates the directory and the KEK file if they are missing.
    pub fn prepare(dir: &Path) -> Result<Self, StopReason> {
        Self::create(dir).map_err(|error| {
            let what = format!("cannot prepare {}: {error}", dir.display());
            StopReason::refused("DevDirectory", what, "choose another directory with --dir")
        })
    }

    fn create(dir: &Path) -> io::Result<Self> {
        let dir = std::path::absolute(dir)?;
        let (data_dir, kek) = (dir.join("data"), dir.join("kek"));
        SystemFiles.create_dir_all(&dir)?;
        let names = SystemFiles.list(&dir)?;
        if names.is_empty() {
            private_files::create(&dir.join(".gitignore"), b"*\n")?;
        }
        if let Some(name) =
            names.iter().find(|name| !["data", "kek"].contains(&name.as_str()) && !name.starts_with('.'))
        {
            return Err(io::Error::other(format!("it contains other files, such as {name}")));
        }
        // Do not create a new KEK for existing data, because the new KEK could not decrypt that data. The node will
        // report that the KEK file is missing.
        if !SystemFiles.exists(&kek)? && !SystemFiles.exists(&data_dir)? {
            elastickv_kek::file::generate(&kek, &*SystemRandom::shared()).map_err(io::Error::other)?;
        }
        SystemFiles.create_dir(&data_dir)?;
        private_files::restrict_directory(&data_dir)?;
        let data_dir = data_dir.to_str().ok_or_else(|| io::Error::other("its path is not UTF-8"))?.to_owned();
        Ok(Self { data_dir, kek: KekUri::File(kek) })
    }
}

/// The address at which this machine reaches a listener.
pub fn reachable(listen: SocketAddr) -> SocketAddr {
    match listen.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listen.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listen.port()).into(),
        _ => listen,
    }
}

/// The text to print when the node is ready. The example commands include `--endpoint`, because the user's default
/// endpoint may be a real cluster.
pub fn banner(config: &Config) -> Option<String> {
    let (listen, http_listen, redis) = (config.listen, config.http_listen?, config.redis.as_ref()?.listen);
    let (dynamodb, sqs) = (config.dynamodb.as_ref()?.listen, config.sqs.as_ref()?.listen);
    let s3 = config.s3.as_ref()?.listen;
    let redis_cluster = reachable(config.redis_cluster.as_ref()?.listen);
    let exposure = if listen.ip().is_loopback() {
        String::new()
    } else {
        format!("\nIt listens on {}. Everyone who reaches it has full access.", listen.ip())
    };
    let [listen, http_listen, redis, dynamodb, sqs, s3] =
        [listen, http_listen, redis, dynamodb, sqs, s3].map(reachable);
    let (dir, admin) = (config.dev_dir.as_ref()?.display(), format!("elastickv-admin --endpoint {listen}"));
    Some(format!(
        "\
elastickv is ready. This node is for development: it has no replicas and no
authentication, and its KEK is stored beside its data.{exposure}
For test suites, it accepts KMS keys, policies and recovery periods that have
no effect. Other nodes refuse them.

  gRPC     {listen}
  Redis    {redis} (Cluster clients: {redis_cluster})
  DynamoDB http://{dynamodb}
  SQS      http://{sqs}
  S3       http://{s3}
  metrics  http://{http_listen}/metrics
  files    {dir} (kept after a restart; delete it to start again)

In another terminal:

  {admin} kv put greeting hello
  {admin} kv get greeting
  {admin} encryption status
  {admin} ui   # serves the web console
  redis-cli -u redis://{redis} incr visits

Press Ctrl-C to stop.
"
    ))
}
