//! Tests progress bars, prompts and Ctrl-C on a terminal. Also tests commands that have no terminal or a closed output.

use anyhow::{Context, Result, ensure};
use elastickv_tests::transcripts::{END_OF_INPUT, INTERRUPT, Operator};

const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];
const WATCH: &str = "encryption rewrite status --watch";
/// The width of a terminal, and of the progress bars on it.
const NORMAL: (u16, usize) = (80, 20);
const WIDE: (u16, usize) = (120, 26);
const NARROW: [(u16, usize); 2] = [(50, 8), (40, 8)];

/// Start a long-running job and press Ctrl-C after the progress is shown. The members continue the job.
pub async fn start_and_interrupt(operator: &Operator, line: &str) -> Result<()> {
    let terminal = operator.terminal(line)?;
    terminal
        .wait_for_screen("a progress bar for each member", |screen| shows_all_bars(screen, NORMAL))
        .await?;
    terminal.type_text(INTERRUPT)?;
    check_final_message(&terminal.wait_for_exit(8).await?.screen, "EK-1604", WATCH)?;
    let document = operator.run_json("encryption rewrite status")?;
    ensure!(document["data"]["job"]["state"] == "running", "{document}");
    Ok(())
}

/// Watch the running job on a terminal whose width changes, and on a terminal that supports only plain lines. Also
/// interrupt a command that shows its own progress instead of a job's progress.
pub async fn watch_progress(operator: &mut Operator) -> Result<()> {
    let (screens, (), (), ()) = tokio::try_join!(
        resized_terminal(operator),
        plain_terminal(operator),
        interrupted_backup(operator),
        interrupted_status(operator)
    )?;
    let [frame, rest] = &screens;
    operator.capture("encryption-rewrite", WATCH, &[frame, "^C\n", rest]);
    Ok(())
}

async fn resized_terminal(operator: &Operator) -> Result<[String; 2]> {
    let terminal = operator.terminal(WATCH)?;
    let mut frame = String::new();
    for size in [NORMAL, NARROW[0], WIDE, NARROW[1], NORMAL] {
        terminal.resize(size.0)?;
        let screen = terminal.wait_for_screen("complete lines", |screen| shows_all_bars(screen, size)).await;
        frame = screen.with_context(|| format!("{} columns", size.0))?;
    }
    terminal.type_text(INTERRUPT)?;
    let rest = terminal.wait_for_exit(8).await?.screen;
    check_final_message(&rest, "EK-1604", WATCH)?;
    Ok([frame, rest])
}

/// Whether the screen shows exactly one line for the job and one line for each member. No text may be left over from a
/// previous width.
fn shows_all_bars(screen: &str, (columns, bar_width): (u16, usize)) -> bool {
    let lines: Vec<&str> = screen.lines().collect();
    let Some((head, bars)) = lines.split_first() else { return false };
    let is_bar = |line: &&str| {
        let drawn = line.split(['[', ']']).nth(1).unwrap_or_default();
        let has_eta = columns < NORMAL.0 || line.contains("  ETA ");
        drawn.chars().count() == bar_width && has_eta && MEMBERS.iter().any(|name| line.starts_with(name))
    };
    head.contains(" rewrite ")
        && bars.len() == MEMBERS.len()
        && bars.iter().all(is_bar)
        && lines.iter().all(|line| line.chars().count() <= columns.into())
}

/// After Ctrl-C, the screen shows only an error. The error contains the command that continues the work.
fn check_final_message(screen: &str, code: &str, resume_command: &str) -> Result<()> {
    let begins = screen.starts_with(&format!("error {code}: "));
    ensure!(begins && screen.replace('\n', "").contains(resume_command), "{screen}");
    Ok(())
}

async fn plain_terminal(operator: &Operator) -> Result<()> {
    let terminal = operator.terminal_in(WATCH, &[("TERM", "dumb"), ("CI", "true")])?;
    let lines = |screen: &str| {
        MEMBERS.iter().all(|name| screen.contains(&format!("\n    {name} ")) && screen.contains(" % "))
    };
    terminal.wait_for_screen("a line for each member", lines).await?;
    terminal.type_text(INTERRUPT)?;
    let ended = terminal.wait_for_exit(8).await?;
    ensure!(!ended.used_escapes && ended.screen.contains("^C\nerror EK-1604: "), "{}", ended.screen);
    Ok(())
}

/// A backup that is interrupted keeps its data and can be resumed.
async fn interrupted_backup(operator: &Operator) -> Result<()> {
    let terminal = operator.terminal("backup create slow.backup --rate 1KiB/s")?;
    terminal.wait_for_screen("the progress of the backup", |screen| screen.contains("backing up")).await?;
    terminal.type_text(INTERRUPT)?;
    check_final_message(&terminal.wait_for_exit(130).await?.screen, "EK-0008", "the same command again")?;
    operator.run_successfully("backup create slow.backup")
}

/// After Ctrl-C, `--watch` leaves the last status on the screen.
async fn interrupted_status(operator: &Operator) -> Result<()> {
    let terminal = operator.terminal("cluster status --watch")?;
    terminal.wait_for_screen("the status", |screen| screen.contains("Ctrl-C to stop")).await?;
    terminal.type_text(INTERRUPT)?;
    let screen = terminal.wait_for_exit(0).await?.screen;
    ensure!(screen.contains("  leader n"), "{screen}");
    Ok(())
}

/// Press Ctrl-C while an operation waits.
pub async fn interrupt_operation(operator: &Operator, line: &str) -> Result<()> {
    let terminal = operator.terminal(line)?;
    terminal.wait_for_screen("the waiting operation", |screen| screen.contains(" rotate-dek: ")).await?;
    terminal.type_text(INTERRUPT)?;
    check_final_message(&terminal.wait_for_exit(8).await?.screen, "EK-1603", line)
}

/// To confirm a dangerous command, the user must type the name of the cluster.
pub async fn prompts(operator: &Operator) -> Result<()> {
    for (typed, status, expected) in [
        ("y\n", 14, "to continue: y\nerror EK-0007: you typed \"y\""),
        ("n\n", 14, "to continue: n\nerror EK-0007: you typed \"n\""),
        ("\n", 14, "to continue:\nerror EK-0007: you typed \"\""),
        (END_OF_INPUT, 14, "to continue:\nerror EK-0007: you typed no name"),
        (INTERRUPT, 130, "to continue: ^C\nerror EK-0008: "),
    ] {
        let terminal = operator.terminal("cluster remove n3")?;
        terminal.wait_for_screen("the prompt", |screen| screen.contains("to continue:")).await?;
        terminal.type_text(typed)?;
        let screen = terminal.wait_for_exit(status).await?.screen;
        ensure!(screen.contains(expected), "{typed:?}: {screen}");
    }
    let dumb = operator.terminal_in("cluster remove n3", &[("TERM", "dumb")])?;
    dumb.wait_for_screen("the prompt", |screen| screen.contains("to continue:")).await?;
    dumb.type_text("n\n")?;
    ensure!(!dumb.wait_for_exit(14).await?.used_escapes, "escape sequences on a dumb terminal");
    for (variables, coloured) in [(&[][..], true), (&[("NO_COLOR", "1")], false)] {
        let terminal = operator.terminal_in("cluster status --progress off", variables)?;
        let used_escapes = terminal.wait_for_exit(0).await?.used_escapes;
        ensure!(used_escapes == coloured, "{variables:?}: colours: {used_escapes}");
    }
    let document = operator.run_json("cluster status")?;
    ensure!(document["data"]["members"].as_array().is_some_and(|members| members.len() == 3), "{document}");
    Ok(())
}

/// Run commands without a terminal, and commands whose output is closed early. Each command must exit with its normal
/// status and print no additional errors.
pub fn no_terminal(operator: &Operator) -> Result<()> {
    const CLOSED_PIPE: &str = "exec 3> >(exit); wait $!;";
    for (script, status, expected) in [
        ("$admin cluster remove n3 <&-", 2, "EK-0006"),
        ("$admin cluster remove n3 </dev/null", 2, "EK-0006"),
        ("$admin kv txn - <&-", 2, "EK-1918"),
        ("$admin cluster status <&- >&- 2>&-", 0, ""),
        ("$gone $admin cluster remove n3 >&3 2>&3 <&-", 2, ""),
    ] {
        let output = operator.script(&script.replace("$gone", CLOSED_PIPE))?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(status) && errors.contains(expected), "{script}: {output:?}");
    }
    for (line, status) in [
        ("cluster status", 0),
        ("cluster status -o json", 0),
        ("cluster status --watch --interval 1s", 0),
        ("encryption keys list -o yaml", 0),
        ("kv list", 0),
        ("kv list -o ndjson", 0),
        ("kv get nothing -o json", 15),
        ("explain EK-1203", 0),
        ("schema ClusterStatus", 0),
        ("completions bash", 0),
        ("--help", 0),
    ] {
        let first_line_only = format!("$admin {line} | head -1 >&2; exit ${{PIPESTATUS[0]}}");
        let without_reader = format!("{CLOSED_PIPE} $admin {line} >&3");
        for script in [first_line_only, without_reader] {
            let output = operator.script(&script)?;
            let errors = String::from_utf8_lossy(&output.stderr);
            let is_quiet = !errors.contains("panicked") && !errors.contains("roken pipe");
            ensure!(output.status.code() == Some(status) && is_quiet, "{script}: {output:?}");
        }
    }
    Ok(())
}
