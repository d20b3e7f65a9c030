//! After two random files, the cluster has the settings of the second one, even if a process is killed on the way.

use anyhow::{Context, Result, ensure};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Map, Value, json};

use super::{APPLY, apply, ensure_no_drift, export, refusals, write};
use crate::sharing::identities::Kubernetes;
use crate::sharing::{SharedCluster, YES};

/// The lists are in the order of an export.
const ROLES: [&str; 3] = ["monitor", "operate", "admin"];
const GRANTS: [&str; 4] = ["all=table:shop-*", "read=bucket:photos", "read=kv:prices/*", "write=queue:jobs"];
const RESOURCES: [&str; 4] = ["bucket:*", "kv:prices/*", "redis/0", "table:orders"];
const USERS: usize = 12;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Victim {
    Nobody,
    CommandLine,
    Leader,
}

/// Writes files in the form of an export. JSON is also YAML.
struct Generator<'a> {
    random: StdRng,
    cluster: &'a SharedCluster,
    issuer: Option<&'a Kubernetes>,
}

/// An export omits these values.
fn without_empty_values(mut entry: Value) -> Value {
    let empty = [json!(null), json!(false), json!(0), json!([])];
    entry.as_object_mut().into_iter().for_each(|keys| keys.retain(|_, value| !empty.contains(value)));
    entry
}

impl Generator<'_> {
    fn one(&mut self, values: &[impl Into<Value> + Clone]) -> Value {
        values.choose(&mut self.random).cloned().map_or(Value::Null, Into::into)
    }

    fn some<T>(&mut self, values: impl IntoIterator<Item = T>) -> Vec<T> {
        values.into_iter().filter(|_| self.random.random()).collect()
    }

    fn user(&mut self) -> Value {
        without_empty_values(json!({
            "roles": self.some(ROLES),
            "grants": self.some(GRANTS),
            "certificate": self.one(&[false, true]),
            "access-key": self.one(&[false, true]),
            "connections": self.one(&[0, 10, 200]),
            "rate": self.one(&[0, 5000]),
            "valid-for": self.one(&[None, Some("30d"), Some("90d")]),
        }))
    }

    fn issuers(&mut self, users: &[String]) -> Result<Value> {
        let Some(Kubernetes { url, ca, .. }) = self.issuer.filter(|_| self.random.random_bool(0.8)) else {
            return Ok(json!({}));
        };
        let mut mappings = Vec::new();
        for subject in self.some(["alice", "bob", "carol"]) {
            let mut mapping = json!({"audience": "kv", "claims": {"sub": subject}});
            match self.one(users) {
                user if user.is_string() && self.random.random() => mapping["user"] = user,
                _ => mapping["roles"] = json!([self.one(&ROLES)]),
            }
            mappings.push(mapping);
        }
        let ca = std::fs::read_to_string(ca)?;
        let entry =
            json!({"url": url, "ca": ca, "max-session": self.one(&["15m", "1h"]), "mappings": mappings});
        let name = if self.random.random_bool(0.7) { "corp" } else { "k8s" };
        Ok(json!({name: without_empty_values(entry)}))
    }

    fn backups(&mut self) -> Value {
        if self.random.random_bool(0.3) {
            return without_empty_values(json!({"target": "off", "not-needed": self.one(&[false, true])}));
        }
        let home = self.cluster.trial.operator.home().display();
        json!({
            "target": self.one(&["backups", "other"].map(|dir| format!("file://{home}/{dir}"))),
            "every": self.one(&["15s", "1m"]),
            "full-every": self.one(&["12h", "1d"]),
            "keep": self.one(&["7d", "30d"]),
            "max-gc-hold": self.one(&["2h", "4h"]),
            "verify-rate": self.one(&["1MiB/s", "16MiB/s"]),
        })
    }

    fn file(&mut self) -> Result<Value> {
        let names = self.some((0..USERS).map(|number| format!("user-{number}")));
        let users = Map::from_iter(names.iter().map(|name| (name.clone(), self.user())));
        let limited = self.some(RESOURCES).into_iter();
        let quotas = Map::from_iter(limited.map(|name| (name.to_owned(), self.one(&["1500MiB", "10GiB"]))));
        Ok(json!({
            "users": users,
            "issuers": self.issuers(&names)?,
            "quotas": quotas,
            "public-data": self.one(&["allow", "deny"]),
            "key-policy": {
                "max-age": self.one(&["off", "30d", "90d"]),
                "window": self.one(&["off", "01:00-05:00", "22:30-02:00"]),
                "rate": self.one(&["unlimited", "20MiB/s"]),
                "lock-within": self.one(&["off", "1h"]),
            },
            "backups": self.backups(),
            "placement": {
                "replicas": 3,
                "range-size": self.one(&["64MiB", "256MiB"]),
                "dead-after": self.one(&["5m", "1h"]),
                "paused": self.one(&[false, true]),
            },
            "journal": without_empty_values(json!({
                "keep": self.one(&["30d", "365d"]),
                "max-size": self.one(&["512MiB", "1GiB"]),
                "marks": self.some(["bucket:photos", "table:orders"]),
            })),
        }))
    }
}

/// Kills the victim as soon as the command has changed a user. Returns whether the command has then failed.
async fn apply_and_kill(cluster: &SharedCluster, victim: Victim) -> Result<bool> {
    let trial = &cluster.trial;
    let name = trial.run("cluster status")?["leader"].take();
    let leader = trial.nodes.iter().find(|node| name == node.config().name).context("no leader")?;
    let changed_users = || cluster.logs().matches("ChangeUser").count();
    let before = changed_users();
    let mut command = trial.operator.command(&format!("{APPLY} {YES}"), &[]).spawn()?;
    wait::until_true("the first change of a user", TIMEOUT, async || changed_users() > before).await?;
    if victim == Victim::Leader {
        leader.kill()?;
    } else {
        command.kill()?;
    }
    let output = command.wait_with_output()?;
    println!("{victim:?}: {output:?}");
    if victim == Victim::Leader {
        leader.start()?;
        cluster.wait_until_ready().await?;
    }
    Ok(!output.status.success())
}

/// Each user can log in with the token in the directory.
fn check_tokens(cluster: &SharedCluster, file: &Value) -> Result<()> {
    let endpoint = crate::sharing::address(0, cluster.trial.port);
    for (name, _) in file["users"].as_object().context("no users")? {
        let flags = format!("--context none --endpoint {endpoint} --tls-ca trial/ca.crt");
        let read = cluster
            .trial
            .operator
            .run_json(&format!("kv get x {flags} --token-file secrets/{name}.token"))?;
        let error = read["error"]["name"].as_str().unwrap_or_default();
        ensure!(["NotPermitted", "KeyNotFound"].contains(&error), "{name}: {read}");
    }
    Ok(())
}

/// The second file of each round is the first file of the next one.
async fn check_rounds(generator: &mut Generator<'_>, victims: impl Iterator<Item = Victim>) -> Result<()> {
    let (cluster, trial) = (generator.cluster, &generator.cluster.trial);
    let mut file = generator.file()?;
    apply(trial, &file.to_string())?;
    for victim in victims {
        file = generator.file()?;
        let text = format!("{file:#}");
        println!("{victim:?}: {file}");
        write(trial, &text)?;
        if victim != Victim::Nobody {
            println!("interrupted: {}", apply_and_kill(cluster, victim).await?);
        }
        apply(trial, &text)?;
        let exported = export(trial)?;
        ensure!(exported == file, "the export is {exported}");
        ensure_no_drift(trial)?;
    }
    check_tokens(cluster, &file)?;
    let exported = trial.operator.run("cluster export", "", &[])?;
    write(trial, &String::from_utf8(exported.stdout)?)?;
    ensure_no_drift(trial)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_good_file_is_applied_completely_and_a_bad_file_not_at_all() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("settings-file").await?;
    refusals::check_bad_files(&cluster.trial)?;
    let mut generator = Generator { random: StdRng::seed_from_u64(1), cluster: &cluster, issuer: None };
    check_rounds(&mut generator, [Victim::CommandLine, Victim::Leader].into_iter()).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Kubernetes"]
async fn the_export_equals_the_last_random_file_although_processes_are_killed() -> Result<()> {
    Kubernetes::install()?;
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("random-settings").await?;
    let issuer = Kubernetes::start(cluster.trial.operator.home()).await?;
    issuer.publish_keys().await?;
    let mut generator =
        Generator { random: StdRng::seed_from_u64(2), cluster: &cluster, issuer: Some(&issuer) };
    let victims = [Victim::Nobody, Victim::CommandLine, Victim::Leader].into_iter().cycle();
    check_rounds(&mut generator, victims.take(scale::pick(15, 60))).await
}
