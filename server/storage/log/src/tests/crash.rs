//! Crashes and power losses at every file-system call.
//!
//! The simulated disk stops writing after a chosen call, and loses a random part of the unsynced sectors. The log must
//! then open. The log must include the effects of all answered calls, and may include later calls. So no acknowledged
//! entry is missing, no truncated entry reappears, and the order is unchanged.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};

use proptest::prelude::*;

use super::model::{CallGenerator, LogCall, RandomCall, random_call};
use super::*;

const SECTOR: u64 = 512;

type Steps = [(RandomCall, bool)];

/// All states of the log during a run. `states[answered]` is the state after the last answered call.
struct CrashRun {
    states: Vec<Model>,
    answered: usize,
}

/// Runs the steps, then drops the log. `failures` decides when the file system fails.
fn run(files: SharedFiles, failures: &FailureRules, dir: &Path, steps: &Steps) -> CrashRun {
    let mut run = CrashRun { states: vec![Model::default()], answered: 0 };
    let Ok(log) = open_on(files, dir, small()) else { return run };
    let (mut model, mut generator) = (Model::of(&log), CallGenerator::new());
    run.states = vec![model.clone()];
    let mut pending = Vec::new();
    for (step, wait) in steps {
        let request = generator.request(step, &model);
        // Calls after a failure are refused and have no effect.
        let Ok(outcome) = request.submit(&log) else { break };
        run.states.extend(request.apply(&mut model));
        let Some(outcome) = outcome else { continue };
        if !*wait {
            pending.push((run.states.len() - 1, outcome));
        } else if outcome.wait().is_ok() {
            run.answered = run.states.len() - 1;
        }
    }
    // Interrupts the calls that are still in flight.
    failures.add(FailureRule::crash_after(0));
    drop(log);
    for (passed, outcome) in pending {
        if outcome.wait().is_ok() {
            run.answered = run.answered.max(passed);
        }
    }
    run
}

/// Like `run`, but the disk is sometimes full. Waits for each answer, so that the model can skip refused calls.
fn run_when_full(files: SharedFiles, failures: &FailureRules, dir: &Path, steps: &Steps) -> CrashRun {
    let mut run = CrashRun { states: vec![Model::default()], answered: 0 };
    let Ok(log) = open_on(files, dir, small()) else { return run };
    let (mut model, mut generator) = (Model::of(&log), CallGenerator::new());
    run.states = vec![model.clone()];
    for (step, full) in steps {
        if *full {
            failures.add(FailureRule { times: Some(2), ..FailureRule::every(FileCall::Allocate, ENOSPC) });
        }
        let request = generator.request(step, &model);
        let Ok(outcome) = request.submit(&log) else { break };
        let before = model.clone();
        let passed = request.apply(&mut model);
        match outcome.map_or(Ok(()), Outcome::wait) {
            Ok(()) => {
                run.states.extend(passed);
                run.answered = run.states.len() - 1;
            }
            // Stop here, because the log may complete this purge at any later time. The model cannot predict when.
            Err(full) if full.is_full() && matches!(request, LogCall::Purge(_)) => break,
            Err(full) if full.is_full() => model = before,
            Err(_) => {
                run.states.extend(passed);
                break;
            }
        }
    }
    failures.add(FailureRule::crash_after(0));
    run
}

/// Runs `work` on a file system that crashes after `calls` calls. `mask` selects the unsynced sectors that survive.
fn with_power_loss<T>(calls: u64, mask: u64, work: impl FnOnce(SharedFiles, &FailureRules) -> T) -> T {
    let lossy = lossy_files();
    let (files, failures) = FailingFiles::over(lossy.clone());
    failures.add(FailureRule::crash_after(calls));
    let result = work(files, &failures);
    let mut sector = 0;
    for range in lossy.unsynced() {
        let Ok(file) = std::fs::OpenOptions::new().write(true).open(&range.path) else { continue };
        let end = range.offset + range.bytes.len() as u64;
        let mut from = range.offset;
        while from < end {
            let to = (from / SECTOR * SECTOR + SECTOR).min(end);
            if mask.rotate_left(sector % 61) & 1 == 1 {
                let bytes = (from - range.offset) as usize..(to - range.offset) as usize;
                file.write_all_at(&range.bytes[bytes], from).unwrap();
            }
            sector += 1;
            from = to;
        }
    }
    result
}

fn is_allowed(found: &Model, run: &CrashRun) -> bool {
    run.states[run.answered..].iter().any(|state| state.without_committed() == found.without_committed())
}

proptest! {
    #![proptest_config(cases(400))]

    #[test]
    fn a_power_loss_at_any_point_leaves_an_allowed_state(
        steps in prop::collection::vec((random_call(), prop::bool::weighted(0.3)), 1..40),
        calls in 0..250_u64,
        mask in prop_oneof![Just(0), Just(u64::MAX), any::<u64>()],
        again in 0..12_u64,
    ) {
        let dir = temp_dir();
        let run = with_power_loss(calls, mask, |files, failures| run(files, failures, dir.path(), &steps));
        // Crash a second time, during recovery.
        with_power_loss(again, mask.rotate_left(7), |files, _| drop(open_on(files, dir.path(), small())));

        let log = reopen(&dir);
        let found = Model::of(&log);
        prop_assert!(is_allowed(&found, &run), "found {found:#?}\nof {:#?}", &run.states[run.answered..]);
        let next = entry(u64::MAX, found.next(), b"on");
        log.append_now(vec![next.clone()]).unwrap();
        drop(log);
        prop_assert_eq!(reopen(&dir).everything().pop(), Some(next));
    }
}

proptest! {
    #![proptest_config(cases(200))]

    #[test]
    fn a_power_loss_on_a_full_disk_leaves_an_allowed_state(
        steps in prop::collection::vec((random_call(), prop::bool::weighted(0.25)), 1..50),
        calls in 0..400_u64,
        mask in prop_oneof![Just(0), Just(u64::MAX), any::<u64>()],
    ) {
        let dir = temp_dir();
        let run = with_power_loss(calls, mask, |files, failures| {
            run_when_full(files, failures, dir.path(), &steps)
        });
        let found = Model::of(&reopen(&dir));
        prop_assert!(is_allowed(&found, &run), "found {found:#?}\nof {:#?}", &run.states[run.answered..]);
    }
}

/// Checks the test setup: if syncs do nothing, `is_allowed` must detect the lost entries.
#[test]
fn without_syncs_acknowledged_entries_are_lost() {
    let (mut answered, mut missed) = (0, 0);
    for round in 0..20 {
        let dir = temp_dir();
        drop(open_on(lossy_files(), dir.path(), small()).unwrap());
        let lossy = LossyFiles::over(SystemFiles::shared(), SyncBehavior::Ignored).unwrap();
        let (files, failures) = FailingFiles::over(lossy);
        let steps = vec![(RandomCall::Append { lens: vec![10 + round], new_term: false }, true); 5];
        let run = run(files, &failures, dir.path(), &steps);
        answered += usize::from(run.answered > 0);
        let found = open(dir.path(), small()).map(|log| Model::of(&log));
        missed += usize::from(!found.is_ok_and(|found| is_allowed(&found, &run)));
    }
    assert_eq!(answered, 20);
    // On a slow machine, the operating system sometimes writes the data before the crash, even without a sync.
    assert!(missed >= 15, "only {missed} of 20 losses were noticed");
}

const CHILD: &str = "ELASTICKV_LOG_CHILD";

/// This function is the child process that the next test kills. It appends as fast as possible, purges old entries now
/// and then, and prints every answered index.
#[test]
fn child_that_appends_until_it_is_killed() {
    let Some(dir) = std::env::var_os(CHILD) else { return };
    let dir = PathBuf::from(dir);
    let files: SharedFiles = if dir.join("lossy").exists() { lossy_files() } else { SystemFiles::shared() };
    let log = open_on(files, &dir, small()).unwrap();
    loop {
        let next = log.next_index();
        log.append_now((next..next + 1 + next % 5).map(|index| written(1, index)).collect()).unwrap();
        let last = log.last_id().unwrap();
        println!("answered {last}");
        if last.index.get() % 40 < 4 && last.index.get() > 60 {
            log.purge_now(id(1, last.index.get() - 50)).unwrap();
        }
    }
}

/// Starts a child, kills it after `answers` answers, and returns the last answered index.
fn answered_before_the_kill(dir: &Path, answers: usize) -> u64 {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "tests::crash::child_that_appends_until_it_is_killed", "--nocapture"]);
    let mut child = command.env(CHILD, dir).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let index = |line: String| -> Option<u64> { line.split_once("answered 1.")?.1.parse().ok() };
    let last = lines.by_ref().filter_map(index).nth(answers).expect("the child answers until it is killed");
    child.kill().unwrap();
    let last = lines.filter_map(index).last().unwrap_or(last);
    child.wait().unwrap();
    last
}

#[test]
fn acknowledged_entries_survive_a_killed_process() {
    for lossy in [false, true] {
        let dir = temp_dir();
        if lossy {
            std::fs::write(dir.path().join("lossy"), b"").unwrap();
        }
        for round in 0..12 {
            let answered = answered_before_the_kill(dir.path(), round * round);
            let log = reopen(&dir);
            let last = log.last_id().unwrap().index.get();
            assert!(last >= answered, "{answered} was answered, {last} is the last one left");
            for found in log.everything() {
                assert_eq!(found, written(1, found.id.index.get()));
            }
        }
    }
}

/// Crashes at every file-system call while a log is created and its first vote is saved.
#[test]
fn an_interrupted_creation_can_be_repeated() {
    for calls in 0.. {
        let dir = temp_dir();
        let answered = with_power_loss(calls, 0, |files, _| {
            open_on(files, dir.path(), small()).is_ok_and(|log| log.vote_now(vote(1)).is_ok())
        });
        let log = open(dir.path(), small()).unwrap_or_else(|error| panic!("after {calls} calls: {error}"));
        assert_eq!(log.everything(), []);
        if answered {
            assert_eq!(log.vote(), Some(vote(1)), "after {calls} calls");
            assert!(calls >= 10, "only {calls} calls");
            break;
        }
    }
}
