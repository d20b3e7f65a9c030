//! Reports of quotas, of the switch for public data, and of `cluster resolve`.

use std::cmp::Reverse;

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, Millis, bytes_text, counted};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

/// The alert `ElastickvQuotaNearlyFull` has the same threshold.
const WARNING_PERCENT: u64 = 90;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct QuotasReport {
    pub cluster_name: String,
    /// The quotas as they were set, including the defaults.
    pub quotas: Vec<QuotaView>,
    /// The existing resources to which a quota applies. The fullest comes first.
    pub resources: Vec<QuotaUsageView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct QuotaView {
    pub resource: String,
    pub limit_bytes: Decimal,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct QuotaUsageView {
    pub resource: String,
    /// Names the resource in logs and metrics.
    pub id: String,
    pub limit_bytes: Decimal,
    /// Null until the leader has measured the resource.
    pub used_bytes: Option<Decimal>,
    /// The time since that measurement.
    pub age_ms: Option<Millis>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct QuotaChangeReport {
    pub cluster_name: String,
    pub resource: String,
    /// Null after a removal.
    pub limit_bytes: Option<Decimal>,
    pub unchanged: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct PublicDataReport {
    pub cluster_name: String,
    pub allowed: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ResourceIdReport {
    pub name: String,
    pub id: String,
    #[serde(skip)]
    pub was_id: bool,
}

impl QuotasReport {
    pub fn new(
        cluster_name: String,
        v1::ListQuotasResponse { quotas, mut resources }: v1::ListQuotasResponse,
    ) -> Self {
        let has_own_quota = |resource: &str| quotas.iter().any(|quota| quota.resource == resource);
        resources.retain(|usage| {
            !usage.resource.starts_with("redis/")
                || usage.used_bytes != Some(0)
                || has_own_quota(&usage.resource)
        });
        let mut resources = Vec::from_iter(resources.into_iter().map(|usage| QuotaUsageView {
            resource: usage.resource,
            id: usage.id,
            limit_bytes: Decimal(usage.limit_bytes),
            used_bytes: usage.used_bytes.map(Decimal),
            age_ms: usage.used_bytes.map(|_| Millis(usage.age_ms)),
        }));
        resources.sort_by_key(|usage| Reverse(usage.percent()));
        let quotas = quotas
            .into_iter()
            .map(|quota| QuotaView { resource: quota.resource, limit_bytes: Decimal(quota.limit_bytes) });
        Self { cluster_name, quotas: quotas.collect(), resources }
    }
}

impl QuotaUsageView {
    fn percent(&self) -> Option<u64> {
        self.used_bytes?.0.saturating_mul(100).checked_div(self.limit_bytes.0)
    }

    fn state(&self) -> Cell {
        match self.percent() {
            None => Cell::new(Tone::Warn, "unknown"),
            Some(100..) => Cell::new(Tone::Bad, "full"),
            Some(percent @ WARNING_PERCENT..) => Cell::new(Tone::Warn, format!("{percent}%")),
            Some(percent) => Cell::new(Tone::Plain, format!("{percent}%")),
        }
    }
}

impl Report for QuotasReport {
    const KIND: &'static str = "Quotas";

    fn table(&self) -> Table {
        let others = self
            .quotas
            .iter()
            .filter(|quota| self.resources.iter().all(|usage| usage.resource != quota.resource));
        let others = others.map(|QuotaView { resource, limit_bytes }| {
            let remark = if resource.ends_with('*') { "each, by default" } else { "if it is created" };
            format!("{resource}   {} {remark}", bytes_text(limit_bytes.0))
        });
        let table = Table::new()
            .line(format!("Cluster {}   {}", self.cluster_name, counted(self.quotas.len() as u64, "quota")))
            .lines(others);
        if self.resources.is_empty() {
            return table;
        }
        let grid = Grid::of(&self.resources)
            .left("RESOURCE", Always, |usage| &usage.resource)
            .may_be_cut(24)
            .right("USED", Always, |usage| Cell::maybe(usage.used_bytes.map(|used| bytes_text(used.0))))
            .right("QUOTA", Always, |usage| bytes_text(usage.limit_bytes.0))
            .right("USAGE", Always, QuotaUsageView::state)
            .right("MEASURED", IfRoom(1), |usage| Cell::maybe(usage.age_ms.map(|age| format!("{age} ago"))));
        table.grid(grid)
    }

    fn short(&self) -> String {
        self.quotas.iter().map(|quota| format!("{}\n", quota.resource)).collect()
    }
}

impl Report for QuotaChangeReport {
    const KIND: &'static str = "QuotaChange";

    fn table(&self) -> Table {
        let Self { cluster_name, resource, .. } = self;
        Table::new().line(match self.limit_bytes {
            Some(limit) => format!("The quota of {resource} in {cluster_name} is {}.", bytes_text(limit.0)),
            None if self.unchanged => format!("{cluster_name} has no quota {resource}. Nothing was changed."),
            None => format!("Removed the quota {resource} from {cluster_name}."),
        })
    }

    fn short(&self) -> String {
        format!("{}\n", self.resource)
    }
}

impl Report for PublicDataReport {
    const KIND: &'static str = "PublicData";

    fn table(&self) -> Table {
        Table::new().line(if self.allowed {
            format!(
                "{} allows public data. Policies and ACLs decide what anyone can read.",
                self.cluster_name
            )
        } else {
            format!("{} allows no public data. Each read needs a signature.", self.cluster_name)
        })
    }

    fn short(&self) -> String {
        if self.allowed { "allowed\n" } else { "denied\n" }.to_owned()
    }
}

impl Report for ResourceIdReport {
    const KIND: &'static str = "ResourceId";

    // A client has chosen the name, so it may contain control characters.
    fn table(&self) -> Table {
        Table::new().line(format!("Name  {}", self.name.escape_debug())).line(format!("Id    {}", self.id))
    }

    fn short(&self) -> String {
        format!("{}\n", if self.was_id { &self.name } else { &self.id }.escape_debug())
    }
}
