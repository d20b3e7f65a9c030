//! TLS and the roles of the access file apply to Redis clients.

use anyhow::{Context, Result, ensure};
use elastickv_tests::certificates::CertificateFiles;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use sha2::{Digest, Sha256};

use crate::redis::common::{config, expect, expect_error};
use crate::redis::reserved_keys;

const TOKEN: &str = "token-of-the-reader";
const WORKER_TOKEN: &str = "token-of-the-worker";
const WRITING_SCRIPT: &str = "return redis.call('SET', 'colour', 'red')";
const LIBRARY: &str = "#!lua name=colours
redis.register_function('paint', function() return redis.call('SET', 'colour', 'red') end)";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn clients_need_tls_and_a_role() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("redis-access").nodes(1).with_tls().prepare().await?;
    let (authority, hash) = (cluster.authority()?, hex::encode(Sha256::digest(TOKEN)));
    let worker_hash = hex::encode(Sha256::digest(WORKER_TOKEN));
    let allow = |worker_roles: &str| {
        authority.allow(&format!(
            "tokens:\n  - {{ name: reader, sha256: \"{hash}\", roles: [read] }}\n  \
             - {{ name: worker, sha256: \"{worker_hash}\", roles: [{worker_roles}] }}\n"
        ))
    };
    allow("read, write")?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;

    let mut owner = connect(&cluster, Some(authority.owner())).await?;
    reserved_keys::check(&cluster.nodes()[0].client(), &mut owner).await?;
    owner.run("SET colour blue").await?;
    owner.call(&["FUNCTION", "LOAD", LIBRARY]).await?.success()?;
    let plaintext = cluster.nodes()[0].redis().await?.run("GET colour").await;
    ensure!(plaintext.is_err(), "a client without TLS has read {plaintext:?}");

    let mut reader = connect(&cluster, None).await?;
    expect_error(&mut reader, &["GET", "colour"], "NOAUTH").await?;
    expect_error(&mut reader, &["AUTH", "wrong"], "WRONGPASS").await?;
    expect_error(&mut reader, &["SUBSCRIBE", "news"], "NOAUTH").await?;
    reader.run(&format!("AUTH reader {TOKEN}")).await?;
    expect(&mut reader, "ACL WHOAMI", Reply::bulk("reader")).await?;
    check_reader_cannot_write(&mut reader).await?;
    expect(&mut reader, "GET colour", Reply::bulk("blue")).await?;

    check_audit_log(&cluster, &mut owner, &mut reader).await?;
    check_blocked_command_loses_its_role(&cluster, &mut owner, || allow("read")).await?;

    authority.allow("")?;
    let reader = tokio::sync::Mutex::new(reader);
    wait::until("the open connection to lose its role", TIMEOUT, || async {
        expect_error(&mut *reader.lock().await, &["GET", "colour"], "NOAUTH").await
    })
    .await?;
    ensure!(!cluster.nodes()[0].process.log().contains(TOKEN), "the log contains the token");
    cluster.finish().await
}

async fn check_reader_cannot_write(reader: &mut Connection) -> Result<()> {
    let read = reader.call(&["EVAL_RO", "return redis.call('GET', 'colour')", "0"]).await?;
    ensure!(read == Reply::bulk("blue"), "a script that reads has returned {read:?}");
    let writes: [&[&str]; 8] = [
        &["SET", "colour", "red"],
        &["GETDEL", "colour"],
        &["BLPOP", "list", "0"],
        &["FLUSHALL"],
        &["EVAL", WRITING_SCRIPT, "0"],
        &["FCALL", "paint", "0"],
        &["FUNCTION", "FLUSH"],
        &["CONFIG", "SET", "busy-reply-threshold", "1"],
    ];
    for words in writes {
        expect_error(reader, words, "NOPERM").await?;
    }
    expect_error(reader, &["EVAL_RO", WRITING_SCRIPT, "0"], "ERR Write commands are not allowed").await?;
    expect_error(reader, &["FCALL_RO", "paint", "0"], "ERR Can not execute a script with write flag").await?;
    reader.run("MULTI").await?;
    expect_error(reader, &["SET", "colour", "red"], "NOPERM").await?;
    expect_error(reader, &["EXEC"], "EXECABORT").await
}

async fn check_audit_log(cluster: &Cluster, owner: &mut Connection, reader: &mut Connection) -> Result<()> {
    const FLOOD: usize = 2_000;
    reader.pipeline(&vec![["CONFIG", "RESETSTAT"]; FLOOD]).await?;
    let mut worker = connect(cluster, None).await?;
    worker.run(&format!("AUTH {WORKER_TOKEN}")).await?;
    worker.pipeline(&vec![["FUNCTION", "DELETE", "missing"]; FLOOD]).await?;
    expect_error(&mut worker, &["CONFIG", "RESETSTAT"], "NOPERM").await?;
    worker.run("EVAL redis.call('FLUSHALL') 0").await?;
    for line in ["FLUSHALL", "MULTI", "FLUSHDB", "EXEC", "FUNCTION FLUSH"] {
        owner.run(line).await?;
    }
    let count = |actor: &str, call: &str| {
        let fields = [format!("actor={actor:?}"), format!("call={call:?}")];
        let log = cluster.nodes()[0].process.log();
        log.lines().filter(|line| fields.iter().all(|field| line.contains(field))).count()
    };
    for (actor, call) in [
        ("certificate:owner", "/elastickv.v1.Txn/DeleteRange"),
        ("certificate:owner", "function|load"),
        ("token:worker", "config|resetstat"),
        ("token:worker", "flushall"),
        ("certificate:owner", "flushall"),
        ("certificate:owner", "flushdb"),
        ("certificate:owner", "function|flush"),
    ] {
        wait::until_true(&format!("a line about {call} by {actor}"), TIMEOUT, || async {
            count(actor, call) > 0
        })
        .await?;
    }
    for (actor, call) in [("token:reader", "config|resetstat"), ("token:worker", "function|delete")] {
        let lines = count(actor, call);
        println!("{FLOOD} calls of {call} by {actor}: {lines} audit lines");
        ensure!((1..FLOOD / 4).contains(&lines), "{actor} has caused {lines} lines");
    }
    Ok(())
}

async fn check_blocked_command_loses_its_role(
    cluster: &Cluster,
    owner: &mut Connection,
    revoke_write: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let (mut popping, mut reading) = (connect(cluster, None).await?, connect(cluster, None).await?);
    for worker in [&mut popping, &mut reading] {
        worker.run(&format!("AUTH {WORKER_TOKEN}")).await?;
    }
    popping.send(&["BLPOP", "jobs", "0"]).await?;
    reading.send(&["XREAD", "BLOCK", "0", "STREAMS", "events", "$"]).await?;
    wait::until("the commands to block", TIMEOUT, || async {
        let mut observer = connect(cluster, Some(cluster.authority()?.owner())).await?;
        let info = observer.run("INFO clients").await?.text()?;
        ensure!(info.contains("blocked_clients:2\r"), "{info}");
        Ok(())
    })
    .await?;
    revoke_write()?;
    let closed = popping.receive().await.err().context("BLPOP has returned a reply")?;
    ensure!(!format!("{closed:#}").contains("does not answer"), "BLPOP still waits");
    owner.run("RPUSH jobs job").await?;
    expect(owner, "LLEN jobs", Reply::Integer(1)).await?;
    owner.run("XADD events * field value").await?;
    reading.receive().await?.success().map(drop).context("XREAD needs only the role read")
}

async fn connect(cluster: &Cluster, identity: Option<&CertificateFiles>) -> Result<Connection> {
    let config = cluster.authority()?.http_client_config(identity)?;
    Connection::open_with_tls(cluster.nodes()[0].redis_address, config).await
}
