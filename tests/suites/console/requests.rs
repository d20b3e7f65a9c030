//! The console over plain HTTP: whom it refuses, and what its pages contain.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Output;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::test_slots;
use elastickv_tests::transcripts::{self, Operator};
use elastickv_tests::wait::{self, TIMEOUT};

use super::{Console, HOSTILE, SECRET, config, fill};

const SAME_ORIGIN: (&str, &str) = ("sec-fetch-site", "same-origin");

/// A browser that has signed in.
pub(super) struct Visitor {
    address: String,
    base: String,
    cookie: String,
}

struct Response {
    status: u16,
    text: String,
}

fn send(address: &str, line: &str, headers: &[(&str, &str)], body: &str) -> Result<Response> {
    let host = headers.iter().all(|(name, _)| *name != "host").then_some(("host", address));
    let headers: String =
        headers.iter().chain(&host).map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let mut stream = TcpStream::connect(address)?;
    let request = format!(
        "{line} HTTP/1.1\r\n{headers}connection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    ensure!(text.contains("content-security-policy: default-src 'none'"), "{line} has no policy: {text}");
    Ok(Response { status: text.split(' ').nth(1).context("no status")?.parse()?, text })
}

/// The texts between two marks.
fn between<'a>(text: &'a str, start: &'a str, end: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(start).skip(1).filter_map(move |rest| Some(rest.split_once(end)?.0))
}

fn split_link(link: &str) -> Result<(&str, &str)> {
    let link = link.strip_prefix("http://").context("no link")?;
    Ok(link.split_at(link.find('/').context("no path")?))
}

impl Visitor {
    pub(super) fn sign_in(link: &str) -> Result<Self> {
        let (address, path) = split_link(link)?;
        let response = send(address, &format!("GET {path}"), &[], "")?.text;
        let header =
            |start, end| between(&response, start, end).next().map(str::to_owned).context("not signed in");
        let (base, cookie) = (header("location: ", "\r")?, header("set-cookie: ", ";")?);
        ensure!(response.contains(&format!("Path={base}; HttpOnly; SameSite=Strict")), "{response}");
        Ok(Self { address: address.to_owned(), base, cookie })
    }

    fn send(&self, method: &str, page: &str, headers: &[(&str, &str)], body: &str) -> Result<Response> {
        let headers = [headers, &[("cookie", &self.cookie)]].concat();
        send(&self.address, &format!("{method} {}{page}", self.base), &headers, body)
    }

    pub(super) fn get(&self, page: &str) -> Result<String> {
        let response = self.send("GET", page, &[SAME_ORIGIN], "")?;
        ensure!(response.status == 200, "{page}: {}", response.text);
        Ok(response.text)
    }

    /// A page, followed by the panels that were too slow to be a part of it.
    fn load(&self, page: &str) -> Result<String> {
        let mut text = self.get(page)?;
        let late = Vec::from_iter(
            between(&text, " id=\"", ">").filter_map(|it| it.strip_suffix("\" data-refresh=\"0\"")),
        );
        let separator = if page.contains('?') { '&' } else { '?' };
        let panels = late.into_iter().map(|panel| self.get(&format!("{page}{separator}panel={panel}")));
        text += &panels.collect::<Result<String>>()?;
        Ok(text)
    }

    /// Returns the page of the run.
    fn post(&self, page: &str, form: &str) -> Result<String> {
        let response = self.send("POST", page, &[SAME_ORIGIN], form)?.text;
        between(&response, "location: ", "\r").next().map(str::to_owned).with_context(|| response.clone())
    }

    async fn wait_for(&self, page: &str, expected: &str) -> Result<String> {
        wait::until(expected, TIMEOUT, || async {
            let text = self.load(page)?;
            ensure!(text.contains(expected), "{text}");
            Ok(text)
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_console_answers_only_its_operator_and_shows_values_only_on_request() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("console").start().await?;
    let mut operator = Operator::of(&cluster)?;
    cluster.divide_adapters().await?;
    fill(&cluster).await?;
    check_steps(&operator).await?;

    let mut console = Console::start(&operator, "ui")?;
    let link = console.next_link()?;
    let visitor = Visitor::sign_in(&link)?;
    let second_link = console.next_link()?;
    check_refusals(&visitor, &link)?;
    let refusal = visitor.send("POST", "start", &[SAME_ORIGIN], "step=rotate-raft")?;
    ensure!(refusal.status == 403 && refusal.text.contains("read-only"), "{}", refusal.text);
    visitor.post("start", "step=count")?;
    visitor.wait_for("encryption?panel=values", "(active)").await?;
    crawl(&visitor)?;
    ensure!(cluster.nodes()[0].sqs().depth("jobs").await? == [1, 0, 0], "the console has received a message");
    ensure!(Visitor::sign_in(&second_link)?.get("evidence.md")?.contains("content-disposition: attachment"));
    ensure!(console.stop()?.status.success());

    record_commands(&mut operator, &cluster).await?;
    operator.compare_with_golden()?;
    transcripts::compare_commands(operator.recorded())?;
    cluster.finish().await
}

fn check_refusals(visitor: &Visitor, used_link: &str) -> Result<()> {
    let Visitor { address, base, cookie } = visitor;
    let start = |headers: &[(&str, &str)]| visitor.send("POST", "start", headers, "step=count");
    let attempts = [
        ("a reused token", send(address, &format!("GET {}", split_link(used_link)?.1), &[], "")?),
        ("an empty token", send(address, "GET /sign-in/", &[], "")?),
        ("the cookie without the path", send(address, "GET //users", &[("cookie", cookie)], "")?),
        ("the cookie with another path", send(address, "GET /other/users", &[("cookie", cookie)], "")?),
        ("the path without the cookie", send(address, &format!("GET {base}users"), &[], "")?),
        ("an empty cookie", send(address, &format!("GET {base}"), &[("cookie", "elastickv-console=")], "")?),
        ("a foreign host", visitor.send("GET", "users", &[("host", "attacker.example")], "")?),
        ("a similar host", visitor.send("GET", "users", &[("host", "localhost.attacker.example:80")], "")?),
        ("a read from another port", visitor.send("GET", "users", &[("sec-fetch-site", "same-site")], "")?),
        ("a form on another port", start(&[("sec-fetch-site", "same-site")])?),
        ("a form on another site", start(&[("sec-fetch-site", "cross-site")])?),
        ("a form of an old browser", start(&[])?),
    ];
    for (what, Response { status, text }) in attempts {
        ensure!(status == 403 && !text.contains("set-cookie") && !text.contains(base), "{what}: {text}");
    }
    ensure!(visitor.send("GET", "start?step=count", &[SAME_ORIGIN], "")?.status == 404);
    ensure!(visitor.send("GET", "run?run=1", &[SAME_ORIGIN], "")?.status == 404, "a step has started");
    // A tunnel may have another port.
    ensure!(visitor.send("GET", "users", &[("host", "localhost:8600")], "")?.status == 200);
    Ok(())
}

/// In a protected context, a step needs a reason and the name of the cluster.
async fn check_steps(operator: &Operator) -> Result<()> {
    let endpoints = operator.run_json("cluster status")?["data"]["members"][0]["address"].to_string();
    operator.run_successfully(&format!(
        "context add prod --protected --endpoint {}",
        endpoints.trim_matches('"')
    ))?;
    let mut console = Console::start(operator, "--context prod ui --allow-changes")?;
    let visitor = Visitor::sign_in(&console.next_link()?)?;
    visitor.wait_for(&visitor.post("start", "step=enable")?, "changes need --reason").await?;
    for (answer, result) in [("prod", "you typed"), ("test", "badge good\">finished")] {
        ensure!(visitor.load("encryption")?.contains("reveal everything"));
        let run = visitor.post("start", "step=enable&reason=--yes")?;
        visitor.wait_for(&run, "this cannot be undone").await?;
        ensure!(visitor.post("start", "step=enable&reason=again")? == run, "a double click starts two steps");
        visitor.post("answer", &format!("{}&answer={answer}", run.trim_start_matches("run?")))?;
        visitor.wait_for(&run, result).await?;
    }
    visitor.wait_for("encryption", "reveal no values").await?;
    // The KEK has not changed, so the page must not invite the operator to destroy it.
    operator.run_successfully("encryption rewrap-deks")?;
    operator.run_successfully("cluster snapshot --all --purge")?;
    ensure!(visitor.wait_for("encryption?panel=kek", "need no other KEK").await?.contains("Keep KEK file:"));
    Ok(())
}

/// Follows every link.
fn crawl(visitor: &Visitor) -> Result<()> {
    let (mut pending, mut seen, mut values) = (vec![String::new()], BTreeSet::new(), 0);
    while let Some(page) = pending.pop() {
        let text = visitor.load(&page)?;
        ensure!(!text.contains("<img/") && !text.contains("<script>"), "{page} has foreign HTML: {text}");
        let is_value = page.contains("key=") || page.contains("in=jobs");
        ensure!(text.contains(SECRET) == is_value, "{page}: {text}");
        ensure!(text.contains("class=\"command\"") && !text.contains("notice bad\"><p>"), "{page}: {text}");
        values += usize::from(is_value);
        let links = between(&text, "href=\"./", "\"").map(|link| link.replace("&amp;", "&"));
        pending.extend(links.filter(|link| !link.starts_with("step?") && seen.insert(link.clone())));
    }
    ensure!(values == 15, "only {values} values were found among {seen:?}");
    let query: String = HOSTILE.bytes().map(|byte| format!("%{byte:02X}")).collect();
    for page in [
        "data?filter=",
        "data?protocol=redis&in=",
        "data?protocol=s3&in=site&show=value&key=a",
        "data?protocol=sqs&in=",
    ] {
        ensure!(!visitor.load(&format!("{page}{query}"))?.contains("<img/"), "{page} reflects HTML");
    }
    Ok(())
}

async fn record_commands(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    for (list, total) in [("redis list", 7), ("dynamodb list orders", 2), ("s3 list site", 2)] {
        let (mut keys, mut after) = (BTreeSet::new(), Vec::new());
        loop {
            let arguments =
                [&["-o", "json", "--limit=1"][..], &Vec::from_iter(after.iter().map(String::as_str))]
                    .concat();
            let page: serde_json::Value =
                serde_json::from_slice(&operator.run(list, "", &arguments)?.stdout)?;
            keys.extend(
                page["data"]["entries"]
                    .as_array()
                    .context("no entries")?
                    .iter()
                    .map(|it| it["key"].to_string()),
            );
            let Some(next) = page["data"]["next"].as_str() else { break };
            after = vec![format!("--after={next}")];
        }
        ensure!(keys.len() == total, "the pages of {list} have {keys:?}");
    }
    let mut dynamodb = cluster.nodes()[0].dynamodb();
    dynamodb
        .run("DeleteItem", serde_json::json!({"TableName": "orders", "Key": {"pk": {"S": HOSTILE}}}))
        .await?;
    for line in [
        "redis list --match *o*",
        "redis show profile",
        "redis show log",
        "dynamodb list",
        "s3 list",
        "dynamodb list orders",
        r#"dynamodb show orders {"pk":{"S":"o-17"}}"#,
        "s3 list site --prefix index",
        "s3 show site index.html",
    ] {
        operator.record(line, 0)?;
    }
    for (line, status) in [
        ("redis show none", 15),
        ("dynamodb list none", 15),
        ("dynamodb show orders 7", 2),
        ("s3 list none", 15),
        ("s3 show site none", 15),
    ] {
        ensure!(operator.run_json(line)?["exit_code"] == status, "{}", operator.run_json(line)?);
    }

    // The leader runs a pipeline in few batches, and each batch writes the row only once.
    wait::until("the hot key", TIMEOUT, || async {
        cluster.nodes()[0].redis().await?.pipeline(&[["INCR", "visits"]; 2000]).await?;
        let key = operator.run_json("cluster hot-keys")?["data"]["keys"].get(0).cloned().unwrap_or_default();
        ensure!(
            key["key"]["text"] == "visits"
                && key["writes_per_second"].as_u64() > Some(100)
                && key["reads_per_second"] == 0,
            "{key}"
        );
        Ok(())
    })
    .await?;
    operator.record("cluster hot-keys --limit 1", 0)?;

    let mut console = Console::start(operator, "ui")?;
    let link = console.next_link()?;
    operator.add_placeholder(&link, "http://127.0.0.1:41937/sign-in/TOKEN");
    let output = console.stop()?;
    operator.record_text_output(
        "ui",
        &Output {
            stdout: Vec::new(),
            stderr: [output.stderr, link.into_bytes(), b"\n".into()].concat(),
            ..output
        },
        0,
    );
    operator.record_json("ui", 2).map(drop)
}
