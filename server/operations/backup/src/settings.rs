//! The settings of a cluster in its backups. A restore does not apply most of them, but an operator can (ADR 124).

use bytes::Bytes;
use elastickv_fsm::{KeyPolicy, PlacementSettings};
use elastickv_repository::{Placement, Result};
use elastickv_store::record;
use elastickv_store::restore::RowMap;
use serde::{Deserialize, Serialize};

use crate::service::Backups;
use crate::state::Schedule;
use crate::target::JobId;

/// The settings in the state of the control group. The other settings are rows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ControlSettings {
    pub key_policy: KeyPolicy,
    pub schedule: Option<Schedule>,
    pub declines_backups: bool,
    pub placement: Option<PlacementSettings>,
}

#[derive(derive_more::Debug)]
#[debug("BackupSettings")]
pub struct BackupSettings {
    /// The users, the issuers and the sharing rules.
    pub user_rows: RowMap,
    /// `None` if the cluster could not decode its own state when it wrote the backup.
    pub control: Option<ControlSettings>,
    /// Every backup has this.
    pub placement: Option<PlacementSettings>,
}

impl Backups {
    /// As far as this node has applied them.
    pub fn control_settings(&self) -> Result<ControlSettings> {
        let state = self.state()?;
        let control = self.store().groups().control().handle().with_state(|state| state.control.clone());
        Ok(ControlSettings {
            key_policy: control.unwrap_or_default().upkeep.policy,
            schedule: state.schedule,
            declines_backups: state.declined_at.is_some(),
            placement: self.store().groups().catalog().placement,
        })
    }

    /// A backup by hand must also work if the state cannot be decoded.
    pub(crate) fn settings_for_manifest(&self) -> Option<Bytes> {
        self.control_settings().ok().map(|settings| record::encode(&settings))
    }

    /// Whether the last plan is this job, and would restore all data of another cluster.
    pub fn plans_other_cluster(&self, job: JobId) -> bool {
        let cache = self.plan_cache.lock().clone().filter(|cache| cache.plan == job);
        cache.is_some_and(|cache| self.cluster_id() != Ok(cache.origin) && cache.user_rows().is_some())
    }

    /// `None` unless the last plan is this job, and is for all data.
    pub fn planned_settings(&self, job: JobId) -> Option<BackupSettings> {
        let cache = self.plan_cache.lock().clone().filter(|cache| cache.plan == job)?;
        let manifest = cache.contents.manifests.last()?;
        let control: Option<ControlSettings> =
            manifest.settings.as_ref().and_then(|bytes| record::decode(bytes).ok());
        let placement = match &control {
            Some(control) => control.placement,
            None => manifest.placement.map(|Placement { replicas, range_bytes, dead_after_ms }| {
                PlacementSettings { replicas, range_bytes, dead_after_ms, paused: false }
            }),
        };
        Some(BackupSettings { user_rows: cache.user_rows()?, control, placement })
    }
}
