//! Lag, damage, and the judgement of the cluster's health.

use elastickv_consensus::GroupHandle;
use elastickv_health::Health;
use elastickv_proto::v1::{Availability, GroupHealth};
use prometheus_client::metrics::gauge::ConstGauge;

use super::MetricsPage;
use crate::node::Node;

impl MetricsPage {
    fn read_commits(&mut self, node: &Node, group: &GroupHandle) {
        let availability = node.availability(group);
        let commits =
            matches!(availability, Availability::Available | Availability::Slow | Availability::Full);
        self.group_gauge(
            "group_commits",
            "1 if this node leads the group, and has committed recently",
            commits,
        );
        let help = "1 if this node leads the group, and its last commits were slow";
        self.group_gauge("group_slow", help, availability == Availability::Slow);
        let help = "Empty entries that this node has proposed to test whether the group commits";
        self.group_counter("commit_probes", help, group.commit_status().probes);
    }

    pub(super) fn read_health(&mut self, node: &Node) {
        let health = node.current_health();
        let replicas = node.store.groups().catalog().placement.map(|settings| settings.replicas.into());
        let groups_in = |state| {
            let in_state = |health: &Health| {
                health.used_groups().filter(|(id, _)| health.state_of(*id, replicas) == state).count()
            };
            health.as_deref().map_or(0, in_state)
        };
        let help = "Groups with too few working replicas; 0 unless this node leads the control group";
        self.gauge("under_replicated_groups", help, groups_in(GroupHealth::UnderReplicated));
        let help = "Groups that cannot commit; 0 unless this node leads the control group";
        self.gauge("unavailable_groups", help, groups_in(GroupHealth::Unavailable));
        let tolerated = health.as_ref().map_or(-1, |health| health.tolerated_failures().unwrap_or(0) as i64);
        self.gauge(
            "tolerated_failures",
            "How many more members can fail; -1 unless this node leads the control group",
            tolerated,
        );
        let help = "1 if all voters are current and no member has a problem, else 0; -1 unless this node leads the control group";
        self.gauge("healthy", help, health.map_or(-1, |health| health.is_healthy().into()));
        self.gauge(
            "disk_slow",
            "1 while log entries wait too long for the disk, or much longer than on other members",
            node.hosting.slow_sync().is_some(),
        );
        let share = elastickv_health::data_percent(&node.disk()) as f64 / 100.0;
        self.registry.register(
            "disk_data_ratio",
            "The size of the stores, divided by that size plus the free space",
            ConstGauge::new(share),
        );

        for hosted in node.hosting.replicas() {
            let group = hosted.handle();
            self.group = group.id().get();
            self.read_commits(node, group);
            let members = group
                .status()
                .progress
                .into_iter()
                .filter_map(|member| Some(group.lag_after(member.matched?)));
            let lag = members
                .chain([group.apply_lag()])
                .max_by_key(|lag| (lag.time, lag.bytes))
                .unwrap_or_default();
            self.group_gauge(
                "lag_seconds",
                "The lag of this replica, or on a leader that of the slowest member",
                lag.time.as_secs(),
            );
            self.group_gauge("lag_bytes", "The same lag, as the size of the missing log entries", lag.bytes);
            let rows = group.replica().lost_rows();
            self.group_counter(
                "damaged_files",
                "Damaged files that were found since the start",
                group.replica().damaged_files().files,
            );
            self.group_counter(
                "repaired_rows",
                "Rows that were taken from other replicas since the start",
                rows.repaired,
            );
            self.group_gauge(
                "lost_rows",
                "Damaged rows of which no replica has sent a copy",
                rows.unrepaired,
            );
            let help = "When the scrub has last finished a pass, in Unix seconds; 0 before the first one";
            self.group_gauge(
                "scrubbed_unix_seconds",
                help,
                group.replica().scrubbed_ms().unwrap_or(0) / 1000,
            );
            let comparison = group.comparison_findings();
            self.group_gauge(
                "replica_differs",
                "1 if this replica has other rows than a voter, or was rebuilt for that reason since the start",
                u64::from(comparison.rebuilds > 0 || !comparison.differs_from.is_empty()),
            );
            self.group_gauge(
                "compared_unix_seconds",
                "When a majority has last confirmed all rows of this replica, in Unix seconds; 0 if not since the start",
                comparison.ended_ms.unwrap_or(0) / 1000,
            );
        }
    }
}
