//! Where the data is stored, and what is moving. These views contain no user keys.

mod activity;
mod warnings;

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

pub use activity::ActivityView;
pub use warnings::{has_data_replica, placement_warnings};

use crate::client::survey::natural_sort_key;
use crate::output::ColumnVisibility::{Always, IfRoom, Wide};
use crate::output::amounts::{Decimal, Millis, bytes_text, counted, non_empty};
use crate::output::{Cell, Grid, Table, Tone, states};
use crate::report::Report;

states! {
    pub enum NodeState { Live, Draining, Unreachable, Dead, Unknown }
    pub enum GroupHealth { Healthy, UnderReplicated, Unavailable, Unknown }
    pub enum ReplicaState { Joining, Active, Leaving, Unknown }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct PlacementView {
    pub catalog_version: Decimal,
    /// Null until placement is enabled.
    pub settings: Option<PlacementSettingsView>,
    pub ranges: Decimal,
    /// The number of ranges whose size is not known yet.
    pub unmeasured_ranges: Decimal,
    pub balanced: bool,
    /// An estimate of the bytes to copy until the cluster is balanced.
    pub bytes_to_move: Decimal,
    pub nodes: Vec<NodePlacementView>,
    pub groups: Vec<GroupPlacementView>,
    pub running: Vec<ActivityView>,
    /// The work that would start next.
    pub planned: Vec<ActivityView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct PlacementSettingsView {
    pub replicas: u32,
    pub range_bytes: Decimal,
    pub dead_after_ms: Millis,
    pub paused: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct NodePlacementView {
    pub name: String,
    pub zone: Option<String>,
    /// "live", "draining", "unreachable", "dead" or "unknown".
    pub state: NodeState,
    pub bytes: Decimal,
    pub ranges: Decimal,
    /// The number of groups with a replica on this node. The control group counts only while it has ranges.
    pub replicas: Decimal,
    /// The number of these groups that the node leads.
    pub leaders: Decimal,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct GroupPlacementView {
    pub group_id: Decimal,
    /// "healthy", "under-replicated", "unavailable" or "unknown".
    pub health: GroupHealth,
    pub leader: Option<String>,
    pub ranges: Decimal,
    pub bytes: Option<Decimal>,
    pub replicas: Vec<ReplicaView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ReplicaView {
    pub member: String,
    /// "joining", "active", "leaving" or "unknown".
    pub state: ReplicaState,
    pub voter: bool,
    /// Why the replica does not work.
    pub problem: Option<String>,
}

impl From<&v1::PlacementStatus> for PlacementView {
    fn from(status: &v1::PlacementStatus) -> Self {
        Self {
            catalog_version: Decimal(status.catalog_version),
            settings: status.settings.map(|settings| PlacementSettingsView {
                replicas: settings.replicas,
                range_bytes: Decimal(settings.range_bytes),
                dead_after_ms: Millis(settings.dead_after_ms),
                paused: settings.paused,
            }),
            ranges: Decimal(status.ranges),
            unmeasured_ranges: Decimal(status.unmeasured_ranges),
            balanced: status.balanced,
            bytes_to_move: Decimal(status.bytes_to_move),
            nodes: status.nodes.iter().map(NodePlacementView::from).collect(),
            groups: status.groups.iter().map(GroupPlacementView::from).collect(),
            running: status.running.iter().map(ActivityView::from).collect(),
            planned: status.planned.iter().map(ActivityView::from).collect(),
        }
    }
}

impl From<&v1::NodePlacement> for NodePlacementView {
    fn from(node: &v1::NodePlacement) -> Self {
        Self {
            name: node.node.clone(),
            zone: non_empty(&node.zone),
            state: match node.state() {
                v1::NodeState::Live => NodeState::Live,
                v1::NodeState::Draining => NodeState::Draining,
                v1::NodeState::Unreachable => NodeState::Unreachable,
                v1::NodeState::Dead => NodeState::Dead,
                v1::NodeState::Unspecified => NodeState::Unknown,
            },
            bytes: Decimal(node.bytes),
            ranges: Decimal(node.ranges),
            replicas: Decimal(node.replicas),
            leaders: Decimal(node.leaders),
        }
    }
}

impl From<&v1::GroupPlacement> for GroupPlacementView {
    fn from(group: &v1::GroupPlacement) -> Self {
        let replicas = group.replicas.iter().map(|replica| ReplicaView {
            member: replica.node.clone(),
            state: match replica.state() {
                v1::ReplicaState::Joining => ReplicaState::Joining,
                v1::ReplicaState::Active => ReplicaState::Active,
                v1::ReplicaState::Leaving => ReplicaState::Leaving,
                v1::ReplicaState::Unspecified => ReplicaState::Unknown,
            },
            voter: replica.voter,
            problem: non_empty(&replica.problem),
        });
        let mut replicas: Vec<_> = replicas.collect();
        replicas.sort_by_cached_key(|replica| natural_sort_key(&replica.member));
        Self {
            group_id: Decimal(group.group_id),
            health: match group.health() {
                v1::GroupHealth::Healthy => GroupHealth::Healthy,
                v1::GroupHealth::UnderReplicated => GroupHealth::UnderReplicated,
                v1::GroupHealth::Unavailable => GroupHealth::Unavailable,
                v1::GroupHealth::Unspecified => GroupHealth::Unknown,
            },
            leader: non_empty(&group.leader),
            ranges: Decimal(group.ranges),
            bytes: group.usage.map(|usage| Decimal(usage.bytes)),
            replicas,
        }
    }
}

impl GroupPlacementView {
    /// The members with a replica, in the form that `range move --to` accepts.
    pub fn members_text(&self) -> String {
        self.replicas.iter().map(|replica| replica.member.as_str()).collect::<Vec<_>>().join(",")
    }
}

impl PlacementView {
    /// Adds the summary, the data of each node, and the running work to a report.
    pub fn append_to(&self, table: Table) -> Table {
        let has_zones = self.nodes.iter().any(|node| node.zone.is_some());
        let tone =
            |node: &NodePlacementView| if node.state == NodeState::Live { Tone::Plain } else { Tone::Warn };
        let mut nodes: Vec<_> = self.nodes.iter().collect();
        nodes.sort_by_cached_key(|node| natural_sort_key(&node.name));
        let nodes = Grid::of(nodes)
            .left("NODE", Always, |node| &node.name)
            .left("ZONE", if has_zones { IfRoom(3) } else { Wide }, |node| Cell::maybe(node.zone.as_ref()))
            .left("STATE", Always, |node| Cell::new(tone(node), node.state))
            .right("DATA", Always, |node| bytes_text(node.bytes.0))
            .right("RANGES", IfRoom(4), |node| node.ranges)
            .right("REPLICAS", IfRoom(1), |node| node.replicas)
            .right("LEADERS", IfRoom(2), |node| node.leaders);
        activity::append(table.line(self.summary()).grid(nodes), "RUNNING", &self.running)
    }

    fn summary(&self) -> String {
        let groups = self.groups.iter().filter(|group| group.ranges.0 > 0).count() as u64;
        let unmeasured = match self.unmeasured_ranges.0 {
            0 => String::new(),
            count => format!("   {} not measured yet", counted(count, "range")),
        };
        let (ranges, groups) = (counted(self.ranges.0, "range"), counted(groups, "group"));
        format!("{ranges} in {groups}   {}{unmeasured}", self.state_text())
    }

    fn state_text(&self) -> String {
        match &self.settings {
            None => "placement is not enabled".to_owned(),
            Some(settings) if settings.paused => "placement is PAUSED".to_owned(),
            Some(_) if self.balanced => "balanced".to_owned(),
            Some(_) if self.bytes_to_move.0 == 0 => "not balanced yet".to_owned(),
            Some(_) => format!("about {} to move", bytes_text(self.bytes_to_move.0)),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RebalanceReport {
    pub cluster_name: String,
    /// Nothing was changed. `placement` shows the state as if the settings were in effect.
    pub dry_run: bool,
    pub placement: PlacementView,
}

impl Report for RebalanceReport {
    const KIND: &'static str = "ClusterRebalance";

    fn table(&self) -> Table {
        let Self { cluster_name, dry_run, placement } = self;
        let settings = placement.settings.iter().map(|settings| {
            let replicas = counted(settings.replicas.into(), "replica");
            let (size, time) = (bytes_text(settings.range_bytes.0), settings.dead_after_ms);
            format!("Cluster {cluster_name}   {replicas}   range size {size}   dead after {time}")
        });
        let table = placement.append_to(Table::new().lines(settings));
        let note = dry_run.then(|| Cell::new(Tone::Dim, "Dry run: nothing was changed."));
        activity::append(table, "PLANNED", &placement.planned).lines(note)
    }

    fn short(&self) -> String {
        let PlacementView { balanced, bytes_to_move, .. } = &self.placement;
        format!("balanced={} bytes_to_move={bytes_to_move}\n", if *balanced { "yes" } else { "no" })
    }
}
