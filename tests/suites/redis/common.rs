//! Steps that several tests share.

use std::time::Duration;

use anyhow::{Result, ensure};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::redis::{Connection, Reply};

/// Three nodes that serve the Redis protocol. Their data is on a tmpfs if possible, because many clients here wait for
/// each write.
pub fn config(label: &str) -> ClusterConfig {
    ClusterConfig::on_tmpfs(label).with_redis()
}

/// Like [`config`], but requests wait for a slow election instead of failing.
pub fn patient_config(label: &str) -> ClusterConfig {
    config(label).setting("request-timeout", "30s")
}

/// Like [`patient_config`], for tests that must know the leader. A short stall does not cause an election.
pub fn steady_config(label: &str) -> ClusterConfig {
    patient_config(label).election_timeout(Duration::from_secs(3))
}

pub fn strings(items: &[&str]) -> Reply {
    Reply::Array(items.iter().map(Reply::bulk).collect())
}

pub async fn expect(connection: &mut Connection, line: &str, expected: Reply) -> Result<()> {
    let reply = connection.run(line).await?;
    ensure!(reply == expected, "{line}: expected {expected:?}, got {reply:?}");
    Ok(())
}

pub async fn expect_error(connection: &mut Connection, words: &[&str], prefix: &str) -> Result<()> {
    let reply = connection.call(words).await?;
    ensure!(reply.is_error(prefix), "{words:?}: expected the error {prefix:?}, got {reply:?}");
    Ok(())
}
