//! Each change is previewed, and then run. Both have the same outcome, and the preview changes nothing.

use anyhow::{Context, Result, bail, ensure};
use elastickv_admin::command_list::Cli;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::process::Process;
use elastickv_tests::redis::ReferenceServer;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use serde_json::Value;

use super::SharedCluster;
use super::identities::Kubernetes;
use super::previews::{changes, prepare, state};

const NEXT_BUILD: &str = "--testing-cluster-versions=1-2";

const NEXT_CLUSTER: &str = "@ unencrypted cluster\n";

/// The mistakes so far. The lines after a mistake still run, so that one run shows all of them.
#[derive(Default)]
struct Comparison {
    mistakes: Vec<String>,
    /// For the control: this line is previewed in place of each case.
    previewed_instead: Option<&'static str>,
}

/// Adds the confirmation, and the other options, in front of the program of `kv lock`.
fn confirmed(line: &str, cluster_name: &str, options: &str) -> String {
    let (start, program) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
    let named = format!("{start} --yes --expect-cluster {cluster_name} {options}{program}");
    let words = Vec::from_iter(format!("elastickv-admin {named}").split_whitespace().map(Into::into));
    if Cli::of_line(&words).is_ok() { named } else { format!("{start} --yes {options}{program}") }
}

/// The name of the error. The drift in a plan, and work that continues after the command, are no refusals.
fn refusal(document: &Value) -> &str {
    document["error"]["name"]
        .as_str()
        .filter(|name| !["SettingsDiffer", "JobGoesOn", "MovesGoOn"].contains(name))
        .unwrap_or_default()
}

async fn run_script(operator: &Operator, script: &str) -> Result<()> {
    wait::until(script, TIMEOUT, async || {
        let output = operator.script(script)?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    })
    .await
}

impl Comparison {
    fn check(&mut self, operator: &Operator, cluster_name: &str, case: &str) -> Result<()> {
        let (line, expected) = case.split_once(" # ").unwrap_or((case, ""));
        // Reading the state takes most of the time, so the short version does that only for the accepted cases.
        let state =
            || if expected.is_empty() || scale::is_full() { state(operator) } else { Ok(String::new()) };
        let before = state()?;
        let previewed = self.previewed_instead.unwrap_or(line);
        let preview = operator.run_json(&confirmed(previewed, cluster_name, "--dry-run"))?;
        let after = state()?;
        let real = operator.run_json(&confirmed(line, cluster_name, ""))?;
        println!("{line}\n  preview: {}\n  real run: {}", preview["error"], real["error"]);
        if let Some(expected) = expected.strip_suffix(", not checked") {
            if !preview["data"]["unchecked"][0].is_string() || refusal(&real) != expected {
                self.mistakes.push(format!("{case}: preview {preview}, real run {:?}", refusal(&real)));
            }
        } else if refusal(&preview) != refusal(&real) {
            self.mistakes.push(format!(
                "{line}: preview {:?}, real run {:?}",
                refusal(&preview),
                refusal(&real)
            ));
        } else if refusal(&real) != expected {
            self.mistakes.push(format!("{case}: both have the outcome {:?}", refusal(&real)));
        }
        if preview["changed"] != false || after != before {
            let new = Vec::from_iter(after.lines().filter(|line| !before.contains(line)));
            self.mistakes.push(format!("{line}: the preview has changed {new:?}"));
        }
        println!("  mistakes so far: {}, the last: {:?}", self.mistakes.len(), self.mistakes.last());
        Ok(())
    }

    async fn follow(
        &mut self,
        operator: &Operator,
        name: &str,
        nodes: &[&Process],
        line: &str,
    ) -> Result<()> {
        let node = |number: &str| anyhow::Ok(nodes[number.parse::<usize>()? - 1]);
        match Vec::from_iter(line.split(' '))[..] {
            ["$", ..] => run_script(operator, &line[2..]).await,
            ["@", "kill", number] => node(number)?.kill().map(drop),
            ["@", "start", number] => {
                node(number)?.start()?;
                run_script(operator, r#""$admin" cluster wait --for ready"#).await
            }
            ["@", "restart"] => {
                for node in &nodes[..3] {
                    // This stands for an upgrade to a build with a further cluster version.
                    node.change(|config| {
                        config.arguments.retain(|flag| flag != NEXT_BUILD);
                        config.arguments.push(NEXT_BUILD.into());
                    });
                    node.kill()?;
                    node.start()?;
                }
                run_script(operator, r#""$admin" cluster wait --for ready"#).await
            }
            ["@", ..] => bail!("unknown event: {line}"),
            _ => self.check(operator, name, line),
        }
    }

    async fn on_shared_cluster(&mut self, cluster: &mut SharedCluster, lines: &str) -> Result<()> {
        for line in lines.lines() {
            let trial = &mut cluster.trial;
            if line == "@ start 4" && trial.nodes.len() == 3 {
                trial.start_node()?;
                continue;
            }
            let nodes = Vec::from_iter(&trial.nodes);
            self.follow(&trial.operator, "trial", &nodes, line).await.context(line.to_owned())?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Kubernetes and Redis"]
async fn each_preview_has_the_outcome_of_its_real_run_and_no_effect() -> Result<()> {
    Kubernetes::install()?;
    let redis = ReferenceServer::start().await?;
    let _slot = test_slots::acquire().await?;
    let mut comparison = Comparison::default();

    let mut cluster = SharedCluster::start("agreement").await?;
    let changes = changes(&prepare(&cluster).await?)?;
    let (shared, unencrypted) = changes.split_once(NEXT_CLUSTER).context("no second cluster")?;
    let kubernetes = Kubernetes::start(cluster.trial.operator.home()).await?;
    kubernetes.publish_keys().await?;
    let shared = shared
        .replace("ISSUER_URL", &kubernetes.url)
        .replace("ISSUER_CA", &kubernetes.ca.display().to_string())
        .replace("HOME", &cluster.trial.operator.home().display().to_string())
        .replace("NEW_NODE", &cluster.trial.node(4));
    comparison
        .on_shared_cluster(&mut cluster, &shared)
        .await
        .with_context(|| comparison.mistakes.join("\n"))?;
    drop((cluster, kubernetes));

    let config = ClusterConfig::on_tmpfs("agreement-plain").encrypted().with_redis();
    let cluster = config.start().await?;
    let operator = Operator::of(&cluster)?;
    elastickv_tests::redis::Connection::open(redis.address).await?.run("SET colour blue").await?;
    let unencrypted = unencrypted
        .replace("REDIS_SOURCE", &redis.address.to_string())
        .replace("REDIS_TARGET", &cluster.nodes()[0].redis_address.to_string());
    let nodes = Vec::from_iter(cluster.nodes().iter().map(|node| &node.process));
    for line in unencrypted.lines() {
        let followed = comparison.follow(&operator, "test", &nodes, line).await;
        followed.with_context(|| format!("{line}, after {:#?}", comparison.mistakes))?;
    }
    cluster.abandon();
    ensure!(comparison.mistakes.is_empty(), "{:#?}", comparison.mistakes);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn control_a_preview_that_passes_what_is_then_refused_is_noticed() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("agreement-control").await?;
    let backup = prepare(&cluster).await?;
    let mut comparison = Comparison { previewed_instead: Some("kv put key value"), ..Comparison::default() };
    for line in ["backup schedule file:///dev/null/backups".to_owned(), format!("backup delete {backup}")] {
        comparison.check(&cluster.trial.operator, "trial", &line)?;
    }
    let passed = comparison.mistakes.iter().filter(|mistake| mistake.contains(r#"preview "", real run"#));
    ensure!(passed.count() == 2, "{:#?}", comparison.mistakes);
    Ok(())
}
