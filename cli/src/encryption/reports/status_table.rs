//! The text form of `encryption status`.

use elastickv_types::LocalEpoch;

use super::status::{
    EncryptionMember, EncryptionStatusReport, KeyStanding, NONCE_BUDGET, ROTATION_NONCES, SidecarState,
};
use super::{EncryptionStage, GoalView, KeyState, WaitingView};
use crate::client::MemberRole;
use crate::cluster::reports::{build_text, heading, seen_cell};
use crate::output::ColumnVisibility::{Always, IfRoom, Wide};
use crate::output::amounts::{non_empty, percent_text};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

/// A new snapshot and a log purge remove these reasons for keeping the previous KEK.
const RESOLVED_BY_PURGE: [&str; 2] = ["SnapshotBefore", "LogBefore"];

impl Report for EncryptionStatusReport {
    const KIND: &'static str = "EncryptionStatus";

    fn table(&self) -> Table {
        let stage = self.stage.map_or("stage unknown".to_owned(), EncryptionStage::description);
        let heading =
            heading(&self.cluster_name, self.leader.as_deref(), self.has_quorum, &stage, &self.taken_at);
        let mut table = Table::new().line(heading).grid(self.members_grid());
        if !self.keys.is_empty() {
            table = table.grid(self.keys_grid());
        }
        if let Some(verification) = &self.verification {
            table = table.grid(verification.grid());
        }
        if let Some(running) = &self.running {
            table = table
                .line(Cell::new(Tone::Warn, format!("Running: {}", running.progress())))
                .line(Cell::new(Tone::Dim, format!("operation {}", running.operation_id)));
        }
        let mut waiting = self.previous_kek.iter().flat_map(|previous| &previous.waiting);
        let needs_purge = waiting.any(|reason| RESOLVED_BY_PURGE.contains(&reason.name.as_str()));
        let has_verified = |next: &str| self.verification.is_some() && next.ends_with("--verify");
        let next = self
            .next
            .as_ref()
            .filter(|next| self.running.is_none() && self.goal.is_none() && !has_verified(next));
        table
            .lines(self.goal.as_ref().map(GoalView::line))
            .lines(self.exposure.lines())
            .lines(self.policy.as_ref().and_then(|policy| policy.progress()))
            .lines(self.previous_kek_line())
            .lines(needs_purge.then_some("Try: elastickv-admin cluster snapshot --all --purge"))
            .lines(next.map(|next| format!("Next: {next}")))
    }

    fn short(&self) -> String {
        let capable = self.members.iter().filter(|member| member.capable == Some(true)).count();
        let active = |purpose: &str| {
            let mut keys = self.keys.iter().map(|standing| &standing.key);
            let key = keys.find(|key| key.purpose == purpose && key.state == KeyState::Active);
            key.map_or("none".to_owned(), |key| key.key_id.to_string())
        };
        format!(
            "{} stage={} storage-key={} raft-key={} capable={capable}/{}\n",
            self.cluster_name,
            self.stage.map_or("unknown".to_owned(), |stage| stage.to_string()),
            active("storage"),
            active("raft"),
            self.members.len(),
        )
    }
}

impl EncryptionStatusReport {
    fn members_grid(&self) -> Grid<&EncryptionMember> {
        Grid::of(&self.members)
            .left("NODE", Always, |member| &member.name)
            .left("ADDRESS", IfRoom(7), |member| &member.address)
            .left("ROLE", Always, |member| match member.role {
                MemberRole::Leader => Cell::new(Tone::Good, "leader"),
                role => Cell::from(role),
            })
            .left("HAS KEK", Always, capable_cell)
            .left("SIDECAR", IfRoom(1), sidecar_cell)
            .right("EPOCH", IfRoom(4), |member| epoch_cell(member.local_epoch))
            .right("APPLIED", IfRoom(2), |member| Cell::maybe(member.applied_index))
            .left("BUILD", IfRoom(5), |member| Cell::maybe(member.build.as_ref().map(build_text)))
            .left("SEEN", IfRoom(3), |member| seen_cell(&member.error, member.answered_after_ms))
            .may_be_cut(12)
            .left("KEK", IfRoom(6), |member| Cell::maybe(member.kek.as_ref()))
            .left("PREVIOUS KEK", Wide, |member| Cell::maybe(member.previous_kek.as_ref()))
            .left("KEK LAST SUCCESS", Wide, |member| Cell::maybe(member.kek_last_success_at.as_ref()))
            .left("STAGE", Wide, |member| Cell::maybe(member.stage.as_ref()))
            .left("ENCRYPTS UNDER", Wide, |member| {
                let keys = member.keys.iter().filter(|key| key.encrypting_key);
                let keys: Vec<String> = keys.map(|key| key.key_id.to_string()).collect();
                Cell::maybe(non_empty(&keys.join(", ")))
            })
            .right("CONTROL", Wide, |member| Cell::maybe(member.control_index))
    }

    fn keys_grid(&self) -> Grid<&KeyStanding> {
        let members = self.members.len();
        Grid::of(&self.keys)
            .right("KEY", Always, |standing| standing.key.key_id)
            .left("PURPOSE", Always, |standing| &standing.key.purpose)
            .left("STATE", Always, |standing| standing.key.state_cell())
            .left("CREATED", IfRoom(2), |standing| standing.key.created_text())
            .left("NONCE BUDGET", IfRoom(1), budget_cell)
            .left("UNWRAPPED", IfRoom(3), |standing| {
                let missing = standing.unwrapped_on < members && standing.key.state != KeyState::Retired;
                let tone = if missing { Tone::Warn } else { Tone::Plain };
                Cell::new(tone, format!("{}/{members}", standing.unwrapped_on))
            })
            .left("ACTIVE ON", Wide, |standing| format!("{}/{members}", standing.encrypting_on))
            .left("HEX", Wide, |standing| &standing.key.key_hex)
            .left("KEK", Wide, |standing| Cell::maybe(standing.key.kek.as_ref()))
    }

    fn previous_kek_line(&self) -> Option<Cell> {
        let previous = self.previous_kek.as_ref()?;
        let is_configured = self.members.iter().any(|member| member.previous_kek.is_some());
        match (previous.may_go, is_configured) {
            // No node uses a previous KEK any more.
            (true, false) => None,
            (true, true) => Some(
                "The previous KEK can be removed from the nodes. `backup list` shows if backups need it."
                    .into(),
            ),
            (false, _) => {
                let texts: Vec<String> = previous.waiting.iter().map(WaitingView::text).collect();
                let verdict = if previous.is_needed() {
                    "The previous KEK is still needed"
                } else {
                    "It is unknown whether a member needs a previous KEK"
                };
                Some(Cell::new(Tone::Warn, format!("{verdict}: {}", texts.join("; "))))
            }
        }
    }
}

fn capable_cell(member: &EncryptionMember) -> Cell {
    match (member.capable, member.incapable_because) {
        (None, _) => Cell::new(Tone::Bad, "UNKNOWN"),
        (Some(true), _) => "yes".into(),
        (Some(false), Some(because)) => Cell::new(Tone::Bad, format!("NO ({because})")),
        (Some(false), None) => Cell::new(Tone::Bad, "NO"),
    }
}

fn sidecar_cell(member: &EncryptionMember) -> Cell {
    match member.sidecar {
        Some(SidecarState::InSync) => "in sync".into(),
        Some(SidecarState::Behind) => Cell::new(Tone::Warn, "behind"),
        Some(SidecarState::Missing) => Cell::new(Tone::Bad, "MISSING"),
        _ => Cell::none(),
    }
}

fn epoch_cell(epoch: Option<u32>) -> Cell {
    match epoch {
        Some(epoch) if epoch > u32::from(LocalEpoch::WARN_ABOVE.get()) => Cell::new(Tone::Warn, epoch),
        epoch => Cell::maybe(epoch),
    }
}

fn budget_cell(standing: &KeyStanding) -> Cell {
    if matches!(standing.key.state, KeyState::Closed | KeyState::Retired) {
        return "closed".into();
    }
    let tone = if standing.most_encryptions.0 >= ROTATION_NONCES { Tone::Warn } else { Tone::Plain };
    Cell::new(tone, percent_text(standing.most_encryptions.0, NONCE_BUDGET))
}
