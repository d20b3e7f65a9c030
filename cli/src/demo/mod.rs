//! `demo …`: demonstrates the lifecycle of a cluster with real nodes on this machine.
//!
//! [`stages`] defines the order of the stages. The `*_stages` modules implement the stages: they run `elastickv-admin`
//! as a child process ([`sandbox`]). Meanwhile, [`traffic`] writes to the cluster. All nodes end when the demo process
//! ends, even if that process is killed ([`child`]).

pub mod args;
mod backup_stages;
mod child;
mod demonstration;
mod encryption_stages;
mod key_stages;
pub(crate) mod node;
mod protocol_stages;
pub mod reports;
pub(crate) mod sandbox;
mod stages;
mod traffic;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use self::args::{DemoArgs, DemoCommand};
use self::demonstration::DemoRun;
use self::reports::{DemoReport, StageView};
use self::sandbox::{Sandbox, ensure};
use self::stages::DemoStage;
use self::traffic::DemoTraffic;
use crate::error::{CliError, Code, ExitStatus};
use crate::local_files;
use crate::output::amounts::Millis;
use crate::report::CommandOutput;
use crate::runner::{CommandResult, CommandRunner, file_error};

/// `--assert` checks the client's writes against these limits.
const MIN_WRITES: u64 = 100;
const MAX_WRITE_GAP: Duration = Duration::from_secs(30);

pub(crate) async fn run(runner: CommandRunner<'_>, args: &DemoArgs) -> ExitStatus {
    match &args.command {
        None => runner.show(demonstrate(runner, args)).await,
        Some(DemoCommand::Attached(args)) => {
            let error = child::run(args);
            runner.ui.error(&error);
            error.exit()
        }
    }
}

async fn demonstrate(runner: CommandRunner<'_>, args: &DemoArgs) -> CommandResult<DemoReport> {
    if args.pause && !runner.ui.can_ask() {
        let text = "--pause waits for the Enter key, but there is no terminal";
        return Err(CliError::new(Code::Usage, text).hint("leave out --pause"));
    }
    let traffic = DemoTraffic::new();
    let sandbox = Sandbox::new(args)?;
    let canaries = sandbox.path("canaries");
    local_files::replace(&canaries, traffic.canary_file().as_bytes()).map_err(file_error("canaries"))?;
    sandbox.admin(&[], &["kms", "generate", &sandbox.path("kek").to_string_lossy()]).await?.data()?;
    let demo = DemoRun {
        nodes: Vec::new(),
        restored_node: None,
        traffic: &traffic,
        replaced_key: None,
        writes_before_backup: BTreeSet::new(),
        damaged_node: None,
        sandbox,
    };
    tokio::select! {
        output = run_stages(runner, args, demo) => Ok(output),
        () = traffic.run() => Err(CliError::new(Code::Unexpected, "the client has ended")),
    }
}

async fn run_stages(
    runner: CommandRunner<'_>,
    args: &DemoArgs,
    mut demo: DemoRun<'_>,
) -> CommandOutput<DemoReport> {
    let started = Instant::now();
    let (mut views, mut problem) = (Vec::new(), None);
    for (number, stage) in (1..).zip(stages::ALL) {
        if args.pause {
            pause(runner, views.last(), *stage).await;
        }
        runner.session.progress().say(format!("{number} of {}: {}", stages::ALL.len(), stage.announcement()));
        let (title, stage_begun) = (stage.title(), Instant::now());
        let result = run_stage(*stage, &mut demo).await;
        let took_ms = stage_begun.elapsed().into();
        let evidence = result.clone().unwrap_or_else(|error| error.message().to_owned());
        views.push(StageView { stage: title, ok: result.is_ok(), took_ms, evidence });
        if let Err(error) = result {
            problem = Some(CliError::new(error.code(), format!("{title}: {}", error.message())));
            break;
        }
    }
    if args.assert && problem.is_none() {
        problem = check_availability(demo.traffic).err();
    }
    let directory = args.keep.then(|| demo.sandbox.dir.display().to_string());
    let (writes, took_ms) = (demo.traffic.view(), started.elapsed().into());
    CommandOutput::read(DemoReport { stages: views, writes, took_ms, directory }).with_problem(problem)
}

async fn run_stage(stage: DemoStage, demo: &mut DemoRun<'_>) -> Result<String, CliError> {
    let evidence = stage.execute(demo).await?;
    demo.traffic.check_reads()?;
    demo.check_nodes_are_running()?;
    Ok(evidence)
}

fn check_availability(traffic: &DemoTraffic) -> Result<(), CliError> {
    let (writes, gap) = (traffic.view().acknowledged, traffic.longest_gap.get());
    ensure(writes.0 >= MIN_WRITES, || format!("only {writes} writes were acknowledged"))?;
    ensure(gap <= MAX_WRITE_GAP, || format!("the client had to wait for {}", Millis::from(gap)))
}

/// Describes the result of the last stage, and waits for the Enter key.
async fn pause(runner: CommandRunner<'_>, last: Option<&StageView>, next: DemoStage) {
    runner.session.progress().hush(true);
    if let Some(StageView { stage, took_ms, evidence, .. }) = last {
        runner.ui.aside(&format!("   {stage} ({took_ms}): {evidence}\n"));
    }
    runner.ui.ask(&format!("{}: {} [Enter] ", next.title(), next.announcement())).await;
    runner.session.progress().hush(false);
}
