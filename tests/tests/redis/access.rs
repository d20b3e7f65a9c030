//! TLS and the roles of the access file apply to Redis clients.

use anyhow::{Result, ensure};
use elastickv_tests::certificates::CertificateFiles;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use sha2::{Digest, Sha256};

use crate::common::{config, expect, expect_error};

const TOKEN: &str = "token-of-the-reader";
const WRITING_SCRIPT: &str = "return redis.call('SET', 'colour', 'red')";
const LIBRARY: &str = "#!lua name=colours
redis.register_function('paint', function() return redis.call('SET', 'colour', 'red') end)";

#[tokio::test(flavor = "multi_thread")]
async fn clients_need_tls_and_a_role() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("redis-access").nodes(1).with_tls().prepare().await?;
    let (authority, hash) = (cluster.authority()?, hex::encode(Sha256::digest(TOKEN)));
    authority.allow(&format!("tokens:\n  - {{ name: reader, sha256: \"{hash}\", roles: [read] }}\n"))?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;

    let mut owner = connect(&cluster, Some(authority.owner())).await?;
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

async fn connect(cluster: &Cluster, identity: Option<&CertificateFiles>) -> Result<Connection> {
    let config = cluster.authority()?.http_client_config(identity)?;
    Connection::open_with_tls(cluster.nodes()[0].redis_address, config).await
}
