//! `ui`: the web console (ADR 88).
//!
//! The console has no access to the cluster of its own. It runs ordinary commands in this process ([`CommandRun`]), and shows
//! their reports as HTML. So each page can name its command, and a step has the checks and the questions of its command.
//!
//! `http` accepts requests, and `access` decides who gets an answer. A page in `pages` consists of panels. A script
//! loads each panel again at its own interval, so a slow command delays only its own panel.

mod access;
pub mod args;
mod chart;
mod heat;
mod html;
mod http;
mod pages;
mod run;
mod steps;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use elastickv_sys::random::SystemRandom;
use futures_util::future::join3;
use tokio::net::TcpListener;

use self::access::ConsoleAccess;
use self::args::ConsoleArgs;
use self::heat::LoadHistory;
use self::run::CommandParser;
pub(crate) use self::run::ParsedCommand;
use self::steps::StepRuns;
use crate::args::GlobalArgs;
use crate::error::{CliError, Code, ExitStatus};
use crate::report::NoReport;
use crate::runner::CommandRunner;
use crate::runner::leader::query_members;
use crate::runner::signals::run_interruptibly;

struct Console<'a> {
    /// The invocation of `ui`. All commands use its settings, even if the operator changes the context meanwhile.
    runner: CommandRunner<'a>,
    global: &'a GlobalArgs,
    parse: CommandParser,
    allows_changes: bool,
    cluster_name: String,
    port: u16,
    access: ConsoleAccess,
    load: LoadHistory,
    /// The commands that the cluster has refused for lack of a role.
    denied: RefCell<BTreeSet<&'static str>>,
    steps: StepRuns,
}

pub(crate) async fn run(
    runner: CommandRunner<'_>,
    global: &GlobalArgs,
    args: &ConsoleArgs,
    parse: CommandParser,
) -> ExitStatus {
    match run_interruptibly(runner.session, runner.ui, serve(runner, global, args, parse)).await {
        // An interrupted step has printed its own error.
        Err(error) if error.code() == Code::Terminated => error.exit(),
        Err(error) if error.code() != Code::Interrupted => {
            runner.ui.finish(runner.finished::<NoReport>(Err(error)))
        }
        _ => ExitStatus::Done,
    }
}

async fn serve(
    runner: CommandRunner<'_>,
    global: &GlobalArgs,
    args: &ConsoleArgs,
    parse: CommandParser,
) -> Result<(), CliError> {
    runner.refuse_for_machines("ui")?;
    let cannot_listen = |error| {
        let text = format!("cannot listen on 127.0.0.1:{}: {error}", args.port);
        CliError::new(Code::Usage, text).hint("choose another --port, or leave it out")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await.map_err(cannot_listen)?;
    let console = Console {
        runner,
        global,
        parse,
        allows_changes: args.allow_changes,
        cluster_name: query_members(runner.session).await?.cluster_name,
        port: listener.local_addr().map_err(cannot_listen)?.port(),
        access: ConsoleAccess::new(SystemRandom::shared()),
        load: LoadHistory::default(),
        denied: RefCell::default(),
        steps: StepRuns::default(),
    };
    runner.session.progress().say("");
    let mode = if args.allow_changes { "It can run encryption steps" } else { "It is read-only" };
    runner.ui.aside(&format!(
        "The console for cluster {} is ready. {mode}. Ctrl-C stops it.\n",
        console.cluster_name
    ));
    console.print_link("This link signs in one browser:");
    join3(console.accept(listener), console.record_load(), console.run_steps()).await;
    Ok(())
}

impl Console<'_> {
    /// Only the link goes to standard output, so that a script can read it.
    fn print_link(&self, introduction: &str) {
        self.runner.ui.aside(&format!("{introduction}\n"));
        self.runner.ui.text(&format!("http://127.0.0.1:{}{}\n", self.port, self.access.sign_in_path()));
    }

    fn unix_ms(&self) -> u64 {
        self.runner.session.unix_ms()
    }
}
