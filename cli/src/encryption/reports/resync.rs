//! The report of `encryption resync-sidecar`.

use std::path::Path;

use elastickv_keyring::ResyncedSidecar;
use elastickv_offline::KeyTableSource;
use schemars::JsonSchema;
use serde::Serialize;

use super::key_hex;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::Decimal;
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ResyncReport {
    pub directory: String,
    pub node: String,
    /// True if the sidecar (the node's file of wrapped keys) was already correct. Nothing was written in this case.
    pub in_order: bool,
    /// Where the keys were read: "store", "snapshot", "hints" or "leader".
    pub source: &'static str,
    /// Whether the leader was asked for the registered epochs.
    pub leader_asked: bool,
    /// The sidecar contains all key changes up to this Raft log index.
    pub control_index: Decimal,
    /// Where the previous file was moved; null if no file was moved.
    pub kept_aside: Option<String>,
    /// What was wrong with the previous file; null if it was readable or missing.
    pub damage: Option<String>,
    pub keys: Vec<ResyncKey>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ResyncKey {
    pub key_id: u32,
    pub key_hex: String,
    pub purpose: &'static str,
    pub state: &'static str,
    /// The node's last epoch (restart counter) for this key. The node uses a higher epoch when it starts again.
    pub local_epoch: u32,
}

impl ResyncReport {
    pub fn of(dir: &Path, resynced: &ResyncedSidecar, source: KeyTableSource, leader_asked: bool) -> Self {
        let sidecar = resynced.sidecar.sidecar();
        let keys = sidecar.keys.iter().map(|(id, key)| ResyncKey {
            key_id: id.get(),
            key_hex: key_hex(id.get()),
            purpose: key.purpose.as_str(),
            state: key.state.as_str(),
            local_epoch: u32::from(key.epoch.get()),
        });
        Self {
            directory: dir.display().to_string(),
            node: sidecar.node.to_string(),
            in_order: resynced.in_order,
            source: match source {
                KeyTableSource::Store => "store",
                KeyTableSource::Snapshot => "snapshot",
                KeyTableSource::Hints => "hints",
                KeyTableSource::Leader => "leader",
            },
            leader_asked,
            control_index: Decimal(sidecar.applied.get()),
            kept_aside: resynced.aside.as_ref().map(|path| path.display().to_string()),
            damage: resynced.damage.as_ref().map(ToString::to_string),
            keys: keys.collect(),
        }
    }
}

impl Report for ResyncReport {
    const KIND: &'static str = "SidecarResync";

    fn table(&self) -> Table {
        let Self { node, source, control_index, .. } = self;
        let head = match self.in_order {
            true => format!("{node}: the sidecar matches the {source} and was not changed"),
            false => format!("{node}: the sidecar was recreated from the {source}, at index {control_index}"),
        };
        let grid = Grid::of(&self.keys)
            .right("KEY", Always, |key| key.key_id)
            .left("HEX", IfRoom(2), |key| &key.key_hex)
            .left("PURPOSE", Always, |key| key.purpose)
            .left("STATE", IfRoom(1), |key| key.state)
            .right("EPOCH", Always, |key| key.local_epoch);
        Table::new()
            .line(Cell::new(Tone::Good, head))
            .lines(
                (!self.leader_asked)
                    .then_some("the epochs were not compared with those that the leader has recorded"),
            )
            .lines(self.kept_aside.as_ref().map(|path| format!("the old file was kept: {path}")))
            .grid(grid)
    }
}
