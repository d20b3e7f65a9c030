//! Ranges and their placement (`elastickv.v1.Ranges`).

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use tonic::{Response, Status};
use v1::ranges_client::RangesClient;

use super::{CallError, Channel, NodeClient};
use crate::wait::{self, PermanentError};

/// A move answers only when it has finished.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A retry cannot help after these errors.
const PERMANENT_REASONS: [&str; 5] =
    ["UnknownRange", "UnknownGroup", "UnknownMember", "InvalidPlacement", "NotAdjacent"];

impl NodeClient {
    pub fn ranges(&self) -> RangesClient<Channel> {
        RangesClient::new(self.channel())
    }
}

/// Calls the leader of the control group. Unlike [`NodeClient`], it finds the leader and retries after temporary errors.
#[derive(Clone, Debug)]
pub struct RangeAdmin {
    nodes: Vec<NodeClient>,
}

impl RangeAdmin {
    pub fn new(nodes: Vec<NodeClient>) -> Self {
        Self { nodes }
    }

    /// Change the settings of placement. The first call enables it.
    pub async fn configure(&self, request: v1::ConfigurePlacementRequest) -> Result<()> {
        let configure =
            |mut service: RangesClient<_>| async move { service.configure_placement(request).await };
        self.call("placement to be configured", configure).await.map(drop)
    }

    /// Enable placement with default settings, or resume it.
    pub async fn resume(&self) -> Result<()> {
        self.configure(v1::ConfigurePlacementRequest { paused: Some(false), ..Default::default() }).await
    }

    /// Pause the balancer, so that only the test changes ranges. Enables placement if necessary.
    pub async fn pause(&self) -> Result<()> {
        self.configure(v1::ConfigurePlacementRequest { paused: Some(true), ..Default::default() }).await
    }

    pub async fn status(&self) -> Result<v1::PlacementStatus> {
        let get = |mut service: RangesClient<_>| async move {
            service.get_placement(v1::GetPlacementRequest::default()).await
        };
        self.call("the state of placement", get).await
    }

    /// All ranges, in the order of their keys.
    pub async fn list(&self) -> Result<Vec<v1::RangeStatus>> {
        let (mut ranges, mut next_key) = (Vec::new(), Some(Bytes::new()));
        while let Some(from_key) = next_key {
            let page = self.page(from_key, 0).await?;
            ranges.extend(page.ranges);
            next_key = page.next_key;
        }
        Ok(ranges)
    }

    /// The range that contains a key.
    pub async fn range_of(&self, key: impl AsRef<[u8]>) -> Result<v1::RangeStatus> {
        let page = self.page(Bytes::copy_from_slice(key.as_ref()), 1).await?;
        page.ranges.into_iter().next().context("no range contains the key")
    }

    async fn page(&self, from_key: Bytes, limit: u32) -> Result<v1::ListRangesResponse> {
        let request = &v1::ListRangesRequest { from_key, limit, ..Default::default() };
        self.call("the ranges", |mut service| async move { service.list_ranges(request.clone()).await }).await
    }

    /// Make each key the start of a range.
    pub async fn split(&self, keys: &[impl AsRef<[u8]>]) -> Result<v1::SplitRangesResponse> {
        let keys = keys.iter().map(|key| Bytes::copy_from_slice(key.as_ref())).collect();
        let request = &v1::SplitRangesRequest { keys };
        self.call("a split", |mut service| async move { service.split_ranges(request.clone()).await }).await
    }

    pub async fn merge(&self, left_range_id: u64, right_range_id: u64) -> Result<v1::MergeRangesResponse> {
        let request = v1::MergeRangesRequest { left_range_id, right_range_id };
        self.call("a merge", |mut service| async move { service.merge_ranges(request).await }).await
    }

    /// Move a range to a group with replicas on exactly these nodes.
    pub async fn move_to_nodes(
        &self,
        range_id: u64,
        nodes: &[impl AsRef<str>],
    ) -> Result<v1::MoveRangeResponse> {
        let nodes = nodes.iter().map(|node| node.as_ref().to_owned()).collect();
        self.move_range(&v1::MoveRangeRequest { range_id, nodes, group_id: 0 }).await
    }

    pub async fn move_to_group(&self, range_id: u64, group_id: u64) -> Result<v1::MoveRangeResponse> {
        self.move_range(&v1::MoveRangeRequest { range_id, nodes: Vec::new(), group_id }).await
    }

    async fn move_range(&self, request: &v1::MoveRangeRequest) -> Result<v1::MoveRangeResponse> {
        self.call("a move", |mut service| async move { service.move_range(request.clone()).await }).await
    }

    /// Move the range that contains a key to these nodes. Returns the id of its new group.
    pub async fn move_key(&self, key: impl AsRef<[u8]>, nodes: &[impl AsRef<str>]) -> Result<u64> {
        let moved = self.move_to_nodes(self.range_of(key).await?.range_id, nodes).await?;
        Ok(moved.range.context("the response has no range")?.group_id)
    }

    /// Wait until the balancer has nothing left to do.
    pub async fn wait_until_balanced(&self, limit: Duration) -> Result<v1::PlacementStatus> {
        self.wait_for("the cluster to be balanced", limit, |status| status.balanced).await
    }

    /// Wait until no work is running, and no data group has an extra replica. Even a paused balancer removes such a
    /// replica. Unless the balancer is paused, it may start more work.
    pub async fn wait_until_idle(&self, limit: Duration) -> Result<v1::PlacementStatus> {
        let is_idle = |status: &v1::PlacementStatus| {
            let wanted = status.settings.as_ref().map_or(usize::MAX, |settings| settings.replicas as usize);
            let mut data_groups = status.groups.iter().filter(|group| group.group_id != super::CONTROL_GROUP);
            status.running.is_empty() && data_groups.all(|group| group.replicas.len() <= wanted)
        };
        self.wait_for("all moves to end", limit, is_idle).await
    }

    pub async fn wait_for(
        &self,
        what: &str,
        limit: Duration,
        condition: impl Fn(&v1::PlacementStatus) -> bool,
    ) -> Result<v1::PlacementStatus> {
        wait::until(what, limit, || async {
            let status = self.status().await?;
            ensure!(condition(&status), "{}", describe(&status));
            Ok(status)
        })
        .await
    }

    /// Call one node after the other, until the leader succeeds or fails permanently.
    async fn call<T, F>(&self, what: &str, call: impl Fn(RangesClient<Channel>) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        wait::until(what, CALL_TIMEOUT, || async {
            let mut errors = Vec::new();
            for node in &self.nodes {
                match call(node.ranges()).await.map_err(CallError::from) {
                    Ok(response) => return Ok(response.into_inner()),
                    Err(error) if is_permanent(&error) => {
                        return Err(PermanentError(error.to_string()).into());
                    }
                    Err(error) => errors.push(error.to_string()),
                }
            }
            Err(anyhow!("{errors:?}"))
        })
        .await
    }
}

fn describe(status: &v1::PlacementStatus) -> String {
    let nodes = status.nodes.iter().map(|node| {
        let v1::NodePlacement { node: name, bytes, replicas, leaders, .. } = node;
        format!(
            "{name}: {}, {bytes} bytes, {replicas} replicas, {leaders} leaders",
            node.state().as_str_name()
        )
    });
    let groups = status.groups.iter().map(|group| {
        let v1::GroupPlacement { group_id, leader, ranges, .. } = group;
        let replicas = group.replicas.iter().map(|replica| (&replica.node, replica.state, &replica.problem));
        let replicas: Vec<_> = replicas.collect();
        format!("group {group_id}: {ranges} ranges, leader {leader:?}, {replicas:?}")
    });
    let work = status.running.iter().map(|work| ("running", work));
    let work = work.chain(status.planned.iter().map(|work| ("planned", work))).map(|(state, work)| {
        let v1::Activity { group_id, to_group_id, to_nodes, error, .. } = work;
        format!(
            "{state}: {} of group {group_id} to {to_group_id} {to_nodes:?} {error}",
            work.kind().as_str_name()
        )
    });
    let ranges = format!("{} ranges, {} unmeasured", status.ranges, status.unmeasured_ranges);
    [ranges].into_iter().chain(nodes).chain(groups).chain(work).collect::<Vec<_>>().join("\n")
}

fn is_permanent(error: &CallError) -> bool {
    use tonic::Code::{InvalidArgument, PermissionDenied, Unimplemented};
    PERMANENT_REASONS.contains(&error.reason.as_str())
        || matches!(error.code, InvalidArgument | PermissionDenied | Unimplemented)
}
