//! `doctor`

pub mod args;
mod cluster;
mod data_dir;
pub mod reports;

pub(crate) use cluster::run as of_cluster;

use self::args::DoctorArgs;
use crate::error::ExitStatus;
use crate::runner::CommandRunner;

pub(crate) async fn run(runner: CommandRunner<'_>, args: &DoctorArgs) -> ExitStatus {
    let CommandRunner { session, ui, .. } = runner;
    match &args.data_dir {
        Some(dir) => runner.show(data_dir::run(session, dir, &args.keks, ui.cli())).await,
        None => runner.show(cluster::run(session, ui.cli())).await,
    }
}
