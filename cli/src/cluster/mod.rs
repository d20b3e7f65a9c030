//! `cluster …`

mod accept_clocks;
pub mod activity;
mod add;
pub mod args;
mod delete_lost_rows;
mod digest;
mod drain;
mod finalize_upgrade;
mod log_level;
mod membership;
pub mod placement;
pub mod range;
mod rebalance;
pub mod recover;
pub mod reports;
pub mod settings;
pub(crate) mod snapshot;
pub(crate) mod status;
mod transfer_leader;
mod wait;

use self::args::ClusterCommand;
use crate::data::hot_keys;
use crate::error::ExitStatus;
use crate::runner::CommandRunner;
use crate::runner::watch::watch;
use crate::setup::init;
use crate::sharing;

pub(crate) async fn run(runner: CommandRunner<'_>, command: &ClusterCommand) -> ExitStatus {
    let CommandRunner { session, ui, .. } = runner;
    match command {
        ClusterCommand::Status(args) => watch(runner, &args.watching, || status::run(session)).await,
        ClusterCommand::Init(args) => runner.show(init::run(session, args)).await,
        ClusterCommand::Export(args) => runner.show(settings::export(session, args)).await,
        ClusterCommand::Apply(args) => runner.show(settings::apply(session, ui, args)).await,
        ClusterCommand::Add(args) => runner.show(add::run(session, args)).await,
        ClusterCommand::Activity(args) => {
            watch(runner, &args.watching, || activity::run(session, args)).await
        }
        ClusterCommand::HotKeys(args) => watch(runner, &args.watching, || hot_keys::run(session, args)).await,
        ClusterCommand::Resolve { resource } => runner.show(sharing::resolve(session, resource)).await,
        ClusterCommand::Recover(args) => runner.show(recover::run(session, ui, args)).await,
        ClusterCommand::Promote(args) => runner.show(membership::promote(session, args)).await,
        ClusterCommand::Remove(args) => runner.show(membership::remove(session, ui, args)).await,
        ClusterCommand::TransferLeader(args) => runner.show(transfer_leader::run(session, args)).await,
        ClusterCommand::Snapshot(args) => runner.show(snapshot::run(session, args)).await,
        ClusterCommand::Digest(args) => runner.show(digest::run(session, args)).await,
        ClusterCommand::Rebalance(args) => runner.show(rebalance::run(session, ui, args)).await,
        ClusterCommand::Drain(args) => runner.show(drain::drain(session, args)).await,
        ClusterCommand::Undrain(args) => runner.show(drain::undrain(session, args)).await,
        ClusterCommand::FinalizeUpgrade(args) => runner.show(finalize_upgrade::run(session, ui, args)).await,
        ClusterCommand::AcceptClocks(args) => runner.show(accept_clocks::run(session, ui, args)).await,
        ClusterCommand::DeleteLostRows(args) => runner.show(delete_lost_rows::run(session, ui, args)).await,
        ClusterCommand::Wait(args) => runner.show(wait::run(session, args)).await,
        ClusterCommand::LogLevel(args) => runner.show(log_level::run(session, args)).await,
    }
}
