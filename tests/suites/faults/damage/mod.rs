//! Damaged files of a node.
//!
//! A random file in the data directory is modified. Then the node must start with all its data, or name the
//! damaged file. It must never return wrong data, panic or hang.
//!
//! The long version runs a thousand cases instead of fifty. A failed case is printed with its
//! seed. `ELASTICKV_SEED` repeats a run. `ELASTICKV_DAMAGE=<number>` repeats a single case of that run.

mod corruption;
mod node;
mod template;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::data_files::FileKind;
use elastickv_tests::scratch::Scratch;
use elastickv_tests::{nemesis, scale, test_slots};
use rand::SeedableRng;
use rand::rngs::StdRng;

use corruption::WEIGHTS;
use node::{DamageOutcome, TestNode};
use template::{Template, create_templates};

/// Run only the case with this number.
const ONLY_CASE_VAR: &str = "ELASTICKV_DAMAGE";
/// Number of cases that run in parallel.
const CONCURRENCY: usize = 3;

/// The state of the node when a file is damaged.
#[derive(Clone, Copy, Debug)]
enum NodeState {
    Stopped,
    Running,
}

type CaseResult = (FileKind, DamageOutcome);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn damaged_files_never_cause_wrong_data() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (seed, scratch) = (nemesis::seed(), Scratch::new("damage")?);
    let templates = Arc::new(create_templates(scratch.path()).await?);
    let run = |state, count| run_cases(scratch.path(), &templates, seed, state, count);
    let stopped = run(NodeState::Stopped, scale::pick(50, 1_000)).await?;
    let running = run(NodeState::Running, scale::pick(24, 200)).await?;
    check_control(TestNode::new(scratch.path().join("control"))?, &templates[0]).await?;
    if std::env::var(ONLY_CASE_VAR).is_ok() {
        return Ok(());
    }
    let count = |cases: &[CaseResult], outcome| cases.iter().filter(|case| case.1 == outcome).count();
    let kinds: BTreeSet<_> = stopped.iter().map(|(kind, _)| kind).collect();
    ensure!(kinds.len() == WEIGHTS.len(), "some kinds of files were not damaged");
    ensure!(count(&stopped, DamageOutcome::Correct) > 0, "no node started, so no data was compared");
    ensure!(count(&running, DamageOutcome::RefusedAtRead) > 0, "no read hit damaged data");
    Ok(())
}

async fn run_cases(
    scratch: &Path,
    templates: &Arc<[Template; 4]>,
    seed: u64,
    state: NodeState,
    count: usize,
) -> Result<Vec<CaseResult>> {
    let numbers = match std::env::var(ONLY_CASE_VAR) {
        Ok(text) => text.parse().map(|number: usize| number..number + 1).context(ONLY_CASE_VAR)?,
        Err(_) => 0..count,
    };
    let mut workers = tokio::task::JoinSet::new();
    for worker in 0..CONCURRENCY {
        let (templates, numbers) = (Arc::clone(templates), numbers.clone());
        let node = TestNode::new(scratch.join(format!("node-{worker}")))?;
        workers.spawn(async move {
            let mut cases = Vec::new();
            for number in numbers.skip(worker).step_by(CONCURRENCY) {
                let case = || format!("case {number} of seed {seed}, {state:?}\n{}", node.process.log_tail());
                cases.push(run_case(&node, &templates, seed, state, number).await.with_context(case)?);
            }
            anyhow::Ok(cases)
        });
    }
    Ok(workers.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat())
}

/// Damage a new copy of a data directory, and check the node.
async fn run_case(
    node: &TestNode,
    templates: &[Template; 4],
    seed: u64,
    state: NodeState,
    number: usize,
) -> Result<CaseResult> {
    let mut random = StdRng::seed_from_u64(seed ^ (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let template = match state {
        // The first cases cover each kind of file once. They use the first template, because only that one has all
        // kinds.
        NodeState::Stopped if number < WEIGHTS.len() => &templates[0],
        NodeState::Stopped => &templates[number % templates.len()],
        NodeState::Running => &templates[number % 2],
    };
    node.load(template)?;
    let (outcome, damage) = match state {
        NodeState::Stopped => {
            let damage = corruption::corrupt_file(&mut random, number, &node.dir, &template.older)?;
            (node.check_start(&template.content, &damage.files()).await, damage)
        }
        NodeState::Running => {
            let client = node.start_and_wait().await?;
            let damage = corruption::corrupt_while_running(&mut random, &node.dir)?;
            let before_restart = node.check_data(&client, &template.content, &damage.files()).await;
            node.restart()?;
            let after_restart = node.check_data(&client, &template.content, &damage.files()).await;
            (after_restart.and(before_restart), damage)
        }
    };
    node.process.kill()?;
    ensure!(!node.process.log().contains("panicked"), "panic after {damage:?}");
    Ok((damage.file.kind, outcome.with_context(|| format!("{damage:?}"))?))
}

/// Control: a single wrong value must be detected.
async fn check_control(node: TestNode, template: &Template) -> Result<()> {
    node.load(template)?;
    let (key, _) = template.content.first().context("no content")?;
    node.start_and_wait().await?.put(key.clone(), "other".into(), Bytes::new()).await?;
    node.terminate().await?;
    let error =
        node.check_start(&template.content, &[]).await.err().context("wrong data was not detected")?;
    ensure!(error.to_string().starts_with("wrong data"), "{error:#}");
    Ok(())
}
