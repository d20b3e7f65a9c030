//! Reports of the commands that promote, remove and drain members, or transfer the leadership.

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::Table;
use crate::output::amounts::Decimal;
use crate::report::Report;

/// The kind of membership change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Step")]
pub enum MembershipStep {
    Promote,
    Remove,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[schemars(rename = "MembershipChange")]
pub struct MembershipChangeReport {
    pub cluster_name: String,
    pub step: MembershipStep,
    pub member: String,
    pub address: String,
    /// The index of the current membership.
    pub membership_index: Decimal,
    /// The requested change was already in effect.
    pub unchanged: bool,
}

impl Report for MembershipChangeReport {
    const KIND: &'static str = "MembershipChange";

    fn table(&self) -> Table {
        let Self { member, cluster_name: cluster, membership_index, .. } = self;
        let text = match (self.step, self.unchanged) {
            (MembershipStep::Promote, false) => format!("{member} is now a voter of {cluster}"),
            (MembershipStep::Promote, true) => format!("{member} is already a voter of {cluster}"),
            (MembershipStep::Remove, false) => format!("{member} no longer belongs to {cluster}"),
            (MembershipStep::Remove, true) => format!("{member} does not belong to {cluster}"),
        };
        Table::new().line(format!("{text} (membership at index {membership_index})"))
    }

    fn short(&self) -> String {
        format!("{}\n", self.membership_index)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[schemars(rename = "LeaderTransfer")]
pub struct LeaderTransferReport {
    pub cluster_name: String,
    pub from: String,
    pub to: String,
    pub term: Option<Decimal>,
    /// The requested member was already the leader.
    pub unchanged: bool,
}

impl Report for LeaderTransferReport {
    const KIND: &'static str = "LeaderTransfer";

    fn table(&self) -> Table {
        let term = self.term.map_or_default(|term| format!(" in term {term}"));
        Table::new().line(if self.unchanged {
            format!("{} is already the leader of {}", self.to, self.cluster_name)
        } else {
            format!("{} is now the leader of {}{term}, after {}", self.to, self.cluster_name, self.from)
        })
    }

    fn short(&self) -> String {
        format!("{}\n", self.to)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DrainReport {
    pub member: String,
    /// The number of groups whose leadership was transferred.
    pub transferred: Decimal,
    /// Whether all replicas of data groups have left the node; null if the command did not move replicas.
    pub replicas_moved: Option<bool>,
    /// The node was already drained.
    pub unchanged: bool,
}

impl Report for DrainReport {
    const KIND: &'static str = "NodeDrain";

    fn table(&self) -> Table {
        let Self { member, transferred, .. } = self;
        let groups = if transferred.0 == 1 { "group" } else { "groups" };
        let replicas = self.replicas_moved.map(|moved| match moved {
            true => format!("{member} has no replicas of data groups"),
            false => format!("the replicas of {member} are still moving"),
        });
        let leadership = match (self.unchanged, transferred.0) {
            (true, _) => format!("{member} was already drained"),
            (false, 0) => format!("{member} is drained; it was not a leader"),
            _ => format!("{member} is drained; it has handed over the leadership of {transferred} {groups}"),
        };
        Table::new().line(leadership).lines(replicas)
    }

    fn short(&self) -> String {
        format!("{} drained\n", self.member)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct UndrainReport {
    pub member: String,
    /// The node was already in service.
    pub unchanged: bool,
}

impl Report for UndrainReport {
    const KIND: &'static str = "NodeUndrain";

    fn table(&self) -> Table {
        let already = if self.unchanged { "was already" } else { "is back" };
        Table::new().line(format!("{} {already} in service", self.member))
    }

    fn short(&self) -> String {
        format!("{} serving\n", self.member)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct UpgradeReport {
    pub cluster_name: String,
    /// The active cluster version after the command.
    pub cluster_version: u32,
    /// The cluster already had this version.
    pub unchanged: bool,
}

impl Report for UpgradeReport {
    const KIND: &'static str = "ClusterUpgrade";

    fn table(&self) -> Table {
        let when = if self.unchanged { "already" } else { "now" };
        Table::new()
            .line(format!("{} {when} has cluster version {}", self.cluster_name, self.cluster_version))
    }

    fn short(&self) -> String {
        format!("{}\n", self.cluster_version)
    }
}
