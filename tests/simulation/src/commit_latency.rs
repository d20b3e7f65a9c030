//! Measures what parallel commits gain.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use elastickv_proto::v1;
use elastickv_tests::client::request_id;

use crate::cluster::Cluster;
use crate::network::{Host, Quality};
use crate::{RunOptions, keys};

const COMMITS: u32 = 90;
const PAUSE: Duration = Duration::from_millis(50);

/// The median time of a commit that writes to two data groups, as a client sees it. A few simulated syncs stall.
pub fn measure(options: &RunOptions) -> Result<Duration> {
    let cluster = Cluster::new(0, 4, Quality::reliable(2..=2), options.server_flags())?;
    let result = cluster.run(commit_repeatedly(cluster.clone()));
    cluster.abandon()?;
    result
}

async fn commit_repeatedly(cluster: Arc<Cluster>) -> Result<Duration> {
    cluster.form().await?;
    keys::encrypt(&cluster).await?;
    let ranges = cluster.ranges();
    ranges.pause().await?;
    ranges.split(&["b"]).await?;
    ranges.move_key("a", &["n1", "n2", "n4"]).await?;
    ranges.move_key("b", &["n2", "n3", "n4"]).await?;
    let mut times = Vec::new();
    for (number, node) in (0..COMMITS).zip((1..=3).cycle()) {
        let put = |prefix| v1::Mutation {
            key: format!("{prefix}{number}").into(),
            change: Some(v1::mutation::Change::Put("value".into())),
            ..Default::default()
        };
        let request = v1::CommitRequest {
            mutations: vec![put("a"), put("b")],
            request_id: request_id(),
            ..Default::default()
        };
        let began = Instant::now();
        cluster.client(Host(node)).commit(request).await?;
        times.push(began.elapsed());
        tokio::time::sleep(PAUSE).await;
    }
    times.sort();
    Ok(times.swap_remove(times.len() / 2))
}
