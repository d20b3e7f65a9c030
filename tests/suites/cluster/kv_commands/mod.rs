//! The `kv` commands of `elastickv-admin`, with a cluster of three nodes.

mod lossy_proxy;

use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workspace;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use uuid::Uuid;

use crate::cluster::admin::{list, text};
use crate::cluster::common::{follower, put, rejected};

/// The number of pairs that `kv export` reads with one call.
const EXPORT_PAGE: usize = 1000;

struct Admin {
    endpoint: String,
}

impl Admin {
    async fn of(cluster: &Cluster) -> Result<Self> {
        Ok(Self { endpoint: follower(cluster).await?.address.to_string() })
    }

    fn spawn(&self, arguments: &[&str]) -> Result<Child> {
        let mut command = Command::new(workspace::admin()?);
        command.args(["--endpoint", &self.endpoint]).args(arguments).env_remove("ELASTICKV_ENDPOINT");
        Ok(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    async fn run(&self, arguments: &[&str], input: &str) -> Result<Output> {
        let mut child = self.spawn(arguments)?;
        child.stdin.take().context("no pipe")?.write_all(input.as_bytes()).await?;
        Ok(child.wait_with_output().await?)
    }

    /// Run a command with JSON output, which must end with this exit code.
    async fn json(&self, code: i32, arguments: &[&str], input: &str) -> Result<Value> {
        let ended = self.run(&[arguments, &["-o", "json"]].concat(), input).await?;
        ensure!(ended.status.code() == Some(code), "{arguments:?}: {ended:?}");
        Ok(serde_json::from_slice(&ended.stdout)?)
    }

    async fn put(&self, key: &str, value: &str) -> Result<String> {
        let done = self.json(0, &["kv", "put", key, value], "").await?;
        done["data"]["commit_ts"].as_str().map(str::to_owned).context("no timestamp")
    }

    async fn get(&self, key: &str) -> Result<Option<String>> {
        let ended = self.run(&["kv", "get", key], "").await?;
        match ended.status.code() {
            Some(0) => Ok(Some(String::from_utf8(ended.stdout)?.trim_end().to_owned())),
            Some(15) if String::from_utf8_lossy(&ended.stderr).contains("EK-1906") => Ok(None),
            _ => bail!("kv get: {ended:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn kv_commands_support_versions_conditions_ttls_and_transactions() -> Result<()> {
    let cluster = ClusterConfig::new("kv-commands").start().await?;
    let admin = Admin::of(&cluster).await?;
    check_single_keys(&admin).await?;
    check_transactions(&admin).await?;
    cluster.finish().await
}

async fn check_single_keys(admin: &Admin) -> Result<()> {
    let first = admin.put("k", "one").await?;
    let second = admin.put("k", "two").await?;
    let told = admin.json(0, &["kv", "get", "k", "--at", &first], "").await?;
    ensure!(told["data"]["value"]["text"] == "one" && told["data"]["read_ts"] == first.as_str(), "{told}");

    let refused = admin.json(3, &["kv", "put", "k", "x", "--if-version", &first], "").await?;
    ensure!(refused["error"]["code"] == "EK-1910" && refused["changed"] == false, "{refused}");
    ensure!(text(&refused["error"]["message"]).contains(&second), "{refused}");
    admin.json(0, &["kv", "put", "k", "three", "--if-version", &second], "").await?;
    admin.json(3, &["kv", "put", "k", "x", "--if-version", "absent"], "").await?;
    admin.json(3, &["kv", "delete", "k", "--if-version", &second], "").await?;
    admin.json(0, &["kv", "put", "lock", "n1", "--if-version", "absent", "--ttl", "1h"], "").await?;
    let told = admin.json(0, &["kv", "get", "lock"], "").await?;
    ensure!(told["data"]["expires"].is_string(), "{told}");
    for existed in [true, false] {
        let told = admin.json(0, &["kv", "delete", "k"], "").await?;
        ensure!(told["data"]["existed"] == existed && told["changed"] == existed, "{told}");
    }

    let told = admin.json(0, &["kv", "show", "k"], "").await?;
    let versions = list(&told["data"]["versions"]).iter();
    let versions: Vec<_> = versions.map(|version| version["value"]["text"].as_str()).collect();
    ensure!(versions == [None, Some("three"), Some("two"), Some("one")], "{versions:?}");
    let told = admin.json(0, &["kv", "show", "k", "--limit", "2", "--from", &second], "").await?;
    ensure!(list(&told["data"]["versions"]).len() == 2, "{told}");

    let id = Uuid::now_v7().to_string();
    let line = ["kv", "put", "once", "1", "--op-id", &id];
    let one = admin.json(0, &line, "").await?;
    admin.put("once", "2").await?;
    let two = admin.json(0, &line, "").await?;
    ensure!(one["changed"] == true && two["changed"] == false && two["data"]["already_applied"] == true);
    ensure!(one["data"]["commit_ts"] == two["data"]["commit_ts"], "{two}");
    ensure!(admin.get("once").await?.as_deref() == Some("2"));
    for (line, value) in [(&["kv", "put", "piped"][..], "one"), (&["kv", "put", "piped", "-"], "two")] {
        admin.json(0, line, value).await?;
        ensure!(admin.get("piped").await?.as_deref() == Some(value));
    }
    Ok(())
}

async fn check_transactions(admin: &Admin) -> Result<()> {
    admin.put("a", "1").await?;
    let script = "# moves a to b\ncheck a exists\ncheck b absent\nget a\nput b \"it was \\x31\" ttl=1h\n\
                  get b\ndelete a\nget a\nget none\n";
    let told = admin.json(0, &["kv", "txn", "-"], script).await?;
    let rows = told["data"]["rows"].as_array().context("no rows")?;
    let gets: Vec<Option<&str>> =
        rows.iter().filter(|row| row["verb"] == "get").map(|row| row["value"]["text"].as_str()).collect();
    ensure!(gets == [Some("1"), Some("it was 1"), None, None], "{told}");
    ensure!(told["changed"] == true && told["data"]["commit_ts"].is_string(), "{told}");
    ensure!(admin.get("a").await?.is_none() && admin.get("b").await?.as_deref() == Some("it was 1"));

    let told = admin.json(3, &["kv", "txn", "-"], script).await?;
    ensure!(told["error"]["code"] == "EK-1910" && told["changed"] == false, "{told}");
    let told = admin.json(0, &["kv", "txn", "-"], "get a\nget b\n").await?;
    ensure!(told["changed"] == false && told["data"]["commit_ts"].is_null(), "{told}");
    let told = admin.json(2, &["kv", "txn", "-"], "get a\nput b\n").await?;
    let message = told["error"]["message"].as_str().context("no message")?;
    ensure!(told["error"]["code"] == "EK-1918" && message.starts_with("line 2: "), "{told}");

    // Concurrent transactions on one key are retried until each has committed.
    let writers = (0..6).map(async |number| {
        let script = format!("get turn\nput turn {number}\nput mark/{number} 1\n");
        admin.json(0, &["kv", "txn", "-", "--retries", "100", "--deadline", "60s"], &script).await
    });
    futures_util::future::try_join_all(writers).await?;
    let marks = admin.json(0, &["kv", "list", "mark/"], "").await?;
    ensure!(marks["data"]["count"] == "6", "{marks}");
    let turns = admin.json(0, &["kv", "show", "turn"], "").await?;
    ensure!(list(&turns["data"]["versions"]).len() == 6, "{turns}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn interrupted_exports_and_imports_can_be_resumed() -> Result<()> {
    let cluster = ClusterConfig::new("kv-export").start().await?;
    let admin = Admin::of(&cluster).await?;
    let script: String =
        (0..1_800).map(|number| format!("put \"user/{number:04}\\x00\\xff\" {number}\n")).collect();
    admin.json(0, &["kv", "txn", "-"], &script).await?;
    admin.json(0, &["kv", "put", "user/over", "soon", "--ttl", "1ms"], "").await?;
    admin.json(0, &["kv", "put", "user/life", "long", "--ttl", "1h"], "").await?;
    admin.put("other", "stays").await?;
    let file = cluster.scratch().join("users.ndjson");
    let path = file.to_string_lossy().into_owned();
    let export = ["kv", "export", "--prefix", "user/", "--file", &path];
    let told = admin.json(0, &export, "").await?;
    ensure!(told["data"]["pairs"] == "1801", "expired values must not be exported: {told}");
    let whole = std::fs::read(&file)?;

    // An export with a truncated file resumes at its original timestamp, so the result omits newer writes.
    admin.put("user/9999", "later").await?;
    std::fs::write(&file, &whole[..whole.len() / 3])?;
    let told = admin.json(3, &["kv", "export", "--file", &path], "").await?;
    ensure!(told["error"]["code"] == "EK-1920", "an export of other keys must not be overwritten");
    let told = admin.json(0, &export, "").await?;
    ensure!(told["data"]["pairs"] == "1801" && told["data"]["resumed_behind"] != "0", "{told}");
    ensure!(std::fs::read(&file)? == whole, "the resumed export differs from the complete one");
    let piped = admin.run(&["kv", "export", "--prefix", "user/"], "").await?;
    ensure!(piped.status.success() && piped.stdout.iter().filter(|byte| **byte == b'\n').count() == 1_804);

    let before = admin.json(0, &["kv", "list", "--prefix", "user/", "--limit", "0"], "").await?;
    let gone = ["kv", "delete-range", "--prefix", "user/"];
    ensure!(admin.json(2, &gone, "").await?["error"]["code"] == "EK-0006", "no confirmation was required");
    let confirmed = [&gone[..], &["--yes", "--expect-cluster", "test"]].concat();
    let told = admin.json(0, &confirmed, "").await?;
    ensure!(told["data"]["deleted"] == "1803", "expired values must be deleted as well: {told}");
    ensure!(admin.get("other").await?.as_deref() == Some("stays"));

    std::fs::write(&file, &whole[..whole.len() / 2])?;
    let import = ["kv", "import", &path];
    let told = admin.json(7, &import, "").await?;
    ensure!(told["error"]["code"] == "EK-1921" && told["changed"] == true, "{told}");
    std::fs::write(&file, &whole)?;
    let told = admin.json(0, &import, "").await?;
    ensure!(told["data"]["pairs"] == "1801" && told["data"]["resumed_behind"] != "0", "{told}");
    ensure!(!file.with_extension("ndjson.progress").exists(), "the progress file was not removed");
    admin.put("user/9999", "later").await?;
    let after = admin.json(0, &["kv", "list", "--prefix", "user/", "--limit", "0"], "").await?;
    ensure!(before["data"]["pairs"] == after["data"]["pairs"]);
    let told = admin.json(0, &["kv", "get", "user/life"], "").await?;
    ensure!(told["data"]["expires"].is_string(), "the TTL was lost: {told}");

    // An import cannot be resumed with a different file of the same name.
    std::fs::write(&file, &whole[..whole.len() / 2])?;
    admin.json(7, &import, "").await?;
    let other = String::from_utf8(whole.clone())?.replacen("\"value\":\"7\"", "\"value\":\"8\"", 1);
    ensure!(other.len() == whole.len() && other.as_bytes() != whole, "the files must differ in one value");
    std::fs::write(&file, other)?;
    let told = admin.json(3, &import, "").await?;
    ensure!(told["error"]["code"] == "EK-1922" && told["changed"] == false, "{told}");
    std::fs::write(&file, &whole)?;
    admin.json(0, &import, "").await?;

    // Import from standard input. Importing the same data twice is harmless.
    let told = admin.json(0, &["kv", "import"], &String::from_utf8(whole)?).await?;
    ensure!(told["data"]["pairs"] == "1801", "{told}");
    cluster.finish().await
}

/// The output of an export is read slowly, and the exported keys are overwritten meanwhile.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_timestamp_of_a_slow_export_remains_readable() -> Result<()> {
    const PAGES: usize = 20;
    const PAIRS: usize = PAGES * EXPORT_PAGE;
    const LINES_PER_PAUSE: usize = 200;
    const RETENTION: Duration = Duration::from_secs(4);
    let cluster = ClusterConfig::new("kv-long-export").setting("gc-retention", "4s").start().await?;
    let leader = cluster.node(cluster.leader(TIMEOUT).await?);
    let client = leader.client();
    let admin = Admin::of(&cluster).await?;
    // A page is larger than the buffer of a pipe, so the export has to wait for its reader.
    let value = "x".repeat(64);
    for page in 0..PAGES {
        let puts = (0..EXPORT_PAGE).map(|number| format!("put big/{page:02}/{number:03} {value}\n"));
        admin.json(0, &["kv", "txn", "-"], &puts.collect::<String>()).await?;
    }
    let last_key = format!("big/{}/999", PAGES - 1);
    let overwrite = || put(&client, &last_key, "overwritten");
    let holds = async |count: u8| {
        let metric = format!("elastickv_held_timestamps{{group=\"1\"}} {count}");
        ensure!(leader.http("/metrics").await?.body.contains(&metric), "no {metric}");
        Ok(())
    };

    let mut export = admin.spawn(&["kv", "export", "--prefix", "big/"])?;
    let mut output = BufReader::new(export.stdout.take().context("no pipe")?).lines();
    let mut lines = Vec::new();
    // Reading the whole export takes twice as long as the retention period of old versions.
    let read_slowly = async {
        while let Some(line) = output.next_line().await? {
            lines.push(line);
            if lines.len() % LINES_PER_PAUSE == 0 {
                overwrite().await?;
                tokio::time::sleep(2 * RETENTION / (PAIRS / LINES_PER_PAUSE) as u32).await;
            }
        }
        Ok(())
    };
    tokio::try_join!(read_slowly, wait::until("the export to hold its timestamp", TIMEOUT, || holds(1)))?;
    let ended = export.wait_with_output().await?;
    ensure!(ended.status.success(), "{ended:?}");
    ensure!(lines.len() == PAIRS + 2, "{} lines", lines.len());
    ensure!(!lines.concat().contains("overwritten"), "the export contains newer values");

    let header: Value = serde_json::from_str(&lines[0])?;
    let read_ts = header["read_ts"].as_str().context("no timestamp")?.parse()?;
    wait::until("its timestamp to be released", TIMEOUT, || async {
        overwrite().await?;
        holds(0).await?;
        rejected(client.read(read_ts, vec![last_key.clone().into()]).await, "ReadTimestampCompacted")
    })
    .await?;
    cluster.finish().await
}

/// A proxy forwards commits to the cluster but drops the responses.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_write_is_idempotent_if_its_response_is_lost() -> Result<()> {
    let cluster = ClusterConfig::new("kv-lost-answers").start().await?;
    let leader = cluster.leader(TIMEOUT).await?;
    let proxy = lossy_proxy::start(cluster.node(leader), 2).await?;
    let admin = Admin { endpoint: proxy.address.clone() };
    let told = admin.json(0, &["kv", "put", "seat", "ada", "--if-version", "absent"], "").await?;
    ensure!(told["data"]["already_applied"] == true, "{told}");
    ensure!(proxy.lost() == 2, "expected two lost responses");
    let versions = admin.json(0, &["kv", "show", "seat"], "").await?;
    ensure!(list(&versions["data"]["versions"]).len() == 1, "{versions}");

    // If the endpoint never answers, the command uses another member.
    proxy.lose(usize::MAX);
    let told = admin.json(0, &["kv", "put", "seat", "bob"], "").await?;
    ensure!(told["data"]["already_applied"] == true, "{told}");
    let id = told["op_id"].as_str().context("no operation id")?.to_owned();
    proxy.lose(0);
    admin.put("seat", "eve").await?;
    let told = admin.json(0, &["kv", "put", "seat", "bob", "--op-id", &id], "").await?;
    ensure!(told["data"]["already_applied"] == true, "{told}");
    ensure!(Admin::of(&cluster).await?.get("seat").await?.as_deref() == Some("eve"));
    cluster.finish().await
}
