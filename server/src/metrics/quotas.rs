//! The metrics of quotas. Only the leader of the control group has values.

use std::cmp::Reverse;

use super::MetricsPage;
use crate::quotas::QuotaUsage;

/// Only this many of the fullest resources are reported.
const MAX_RESOURCES: usize = 200;

impl MetricsPage {
    pub(super) fn read_quotas(&mut self, mut all: Vec<QuotaUsage>) {
        all.sort_by_key(|usage| {
            Reverse(usage.used.and_then(|used| used.saturating_mul(1000).checked_div(usage.limit)))
        });
        all.truncate(MAX_RESOURCES);
        let limits = all.iter().map(|usage| (&usage.id, usage.limit));
        self.family("quota_limit_bytes", "Storage quota, by the id of the resource", "resource", limits);
        let used = all.iter().filter_map(|usage| Some((&usage.id, usage.used?)));
        self.family(
            "quota_used_bytes",
            "Stored size of a resource with a quota, by its id",
            "resource",
            used,
        );
    }
}
