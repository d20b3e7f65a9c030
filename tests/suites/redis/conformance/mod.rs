//! The test suites of other projects run against our server and against Redis.
//!
//! If Redis passes a test, then our server must pass it too, unless `known_differences.txt` or `not_run.txt`
//! lists the test.

mod resp_compatibility;
mod suites;

use std::fmt;

use anyhow::{Context, Result, ensure};
use elastickv_tests::conformance::{Results, TestList};
use elastickv_tests::redis::ReferenceServer;
use elastickv_tests::{scale, test_slots};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::redis::common::config;
use suites::{Suite, Tools};

/// If set, only the suites whose names contain this text are run.
const FILTER_VARIABLE: &str = "ELASTICKV_SUITE";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: foreign suite"]
async fn we_pass_the_tests_that_redis_passes() -> Result<()> {
    let tools = Tools::install()?;
    let names = Vec::from_iter(Suite::all().map(Suite::name));
    let known = TestList::parse(include_str!("known_differences.txt"), &names)?;
    let not_run = TestList::parse(include_str!("not_run.txt"), &names)?;
    let full_run_only = TestList::parse(scale::pick(include_str!("full_run_only.txt"), ""), &names)?;
    // Many of these tests measure time.
    let _slots = test_slots::acquire_all().await?;

    let filter = std::env::var(FILTER_VARIABLE).unwrap_or_default();
    // A suite sends one command at a time, so it uses one core. The full run has tests that need an idle machine.
    let mut runs = stream::iter(Suite::all().filter(|suite| suite.name().contains(&filter)))
        .map(|suite| run_on_both(suite, &tools, &not_run, &full_run_only))
        .buffer_unordered(scale::pick(2, 1));
    let (mut core, mut all, mut problems) = (Score::default(), Score::default(), Vec::new());
    while let Some((suite, theirs, ours)) = runs.try_next().await? {
        let (known, score) =
            ([known.of(suite.name()), not_run.of(suite.name())].concat(), Score::of(&theirs, &ours));
        println!("{:26} {score}; Redis fails {}", suite.name(), theirs.failed());
        for test in &known {
            println!("    known difference: {test}");
        }
        problems
            .extend(compare(&theirs, &ours, &known).iter().map(|text| format!("{}: {text}", suite.name())));
        all.add(score);
        if suite.is_core() {
            core.add(score);
        }
    }
    println!("{:26} {core}\n{:26} {all}", "core types", "all suites");
    ensure!(problems.is_empty(), "{} problems:\n{}", problems.len(), problems.join("\n"));
    Ok(())
}

/// Returns the results of Redis, then ours. Each suite gets new servers, because suites change settings and keys.
async fn run_on_both(
    suite: Suite,
    tools: &Tools,
    not_run: &TestList,
    full_run_only: &TestList,
) -> Result<(Suite, Results, Results)> {
    let reference = ReferenceServer::start().await?;
    let cluster = config("conformance").nodes(1).encrypted().setting("gc-retention", "30s").start().await?;
    cluster.encrypt().await?;
    cluster.divide_adapters().await?;
    let full_run_only = full_run_only.of(suite.name());
    let skipped = [not_run.of(suite.name()), full_run_only.clone()].concat();
    let (theirs, ours) = tokio::try_join!(
        suite.run(tools, reference.address, &full_run_only),
        suite.run(tools, cluster.nodes()[0].redis_address, &skipped)
    )?;
    cluster.finish().await.context(suite.name())?;
    Ok((suite, theirs, ours))
}

fn compare(theirs: &Results, ours: &Results, known: &[&str]) -> Vec<String> {
    let mut problems = Vec::from_iter(ours.interruption.clone());
    problems.extend(theirs.interruption.iter().map(|reason| format!("with Redis, {reason}")));
    if Score::of(theirs, ours).theirs == 0 {
        problems.push("Redis passes no test".to_owned());
    }
    // Only a full run can find obsolete entries, because a short run omits some tests.
    let unknown = known.iter().filter(|name| scale::pick(false, theirs.of(name).is_empty()));
    problems
        .extend(unknown.map(|name| format!("{name}\n    is a known difference, but has not run with Redis")));
    let fixed = known.iter().filter(|name| (1..=ours.passed(name)).contains(&theirs.passed(name)));
    problems.extend(fixed.map(|name| format!("{name}\n    is a known difference, but passes")));
    for name in theirs.names().filter(|name| !known.contains(name)) {
        if ours.passed(name) < theirs.passed(name) {
            problems.push(format!("{name}\n    {}", ours.failure(name)));
        }
    }
    problems
}

/// How many tests Redis passes, and how many of those we pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Score {
    theirs: usize,
    ours: usize,
}

impl Score {
    fn of(theirs: &Results, ours: &Results) -> Self {
        let mut score = Self::default();
        for name in theirs.names() {
            score.add(Self { theirs: theirs.passed(name), ours: ours.passed(name).min(theirs.passed(name)) });
        }
        score
    }

    fn add(&mut self, other: Self) {
        self.theirs += other.theirs;
        self.ours += other.ours;
    }
}

impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let share = 100.0 * self.ours as f64 / self.theirs.max(1) as f64;
        write!(f, "we pass {:4} of the {:4} tests that Redis passes ({share:5.1} %)", self.ours, self.theirs)
    }
}

#[test]
fn failed_and_missing_tests_are_problems_unless_they_are_known() {
    let (mut theirs, mut ours) = (Results::default(), Results::default());
    for name in ["passed", "failed", "missing", "known"] {
        theirs.add(name, Ok(()));
    }
    theirs.add("failed by both", Err("no".to_owned()));
    ours.add("failed by both", Err("no".to_owned()));
    ours.add("failed", Err("no".to_owned()));
    ours.add("passed", Ok(()));
    assert_eq!(compare(&theirs, &ours, &["known"]), ["failed\n    no", "missing\n    has not run"]);
    assert_eq!(compare(&theirs, &ours, &["known", "failed", "missing", "passed"]).len(), 1);
    assert_eq!(Score::of(&theirs, &ours), Score { theirs: 4, ours: 1 });
}
