//! `elastickv-admin redis import`, with a real Redis server as the source.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use elastickv_tests::certificates::{CertificateSpec, TestCa, replace_file};
use elastickv_tests::redis::{Connection, ReferenceServer, Reply};
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{ports, test_slots};

use crate::redis::common::{config, expect};

const CTRL_C: &str = "\x03";
const CANNOT_CONNECT: &str = "EK-1001";
const TLS_FAILED: &str = "EK-1014";
const UNAUTHENTICATED: &str = "EK-1101";
const SETUP: &[&str] = &[
    "SET string value PXAT 4000000000000",
    "RPUSH list a 1 -70000",
    "SADD set 1 2 3",
    "ZADD sorted 1.5 a inf b",
    "HSET hash a 1 b 2",
    "HPEXPIREAT hash 4000000000000 FIELDS 1 a",
    "XADD stream 1-1 a 1",
    "XADD stream 2-1 b 2",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group consumer COUNT 1 STREAMS stream >",
];
const READS: &[&str] = &[
    "GET string",
    "LRANGE list 0 -1",
    "SORT set",
    "ZRANGE sorted 0 -1 WITHSCORES",
    "HMGET hash a b",
    "HPEXPIRETIME hash FIELDS 2 a b",
    "XRANGE stream - +",
    "XPENDING stream group",
    "XINFO GROUPS stream",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs Redis"]
async fn an_import_copies_all_types_and_follows_changes() -> Result<()> {
    let redis = ReferenceServer::start().await?;
    let _slot = test_slots::acquire().await?;
    let cluster = config("redis-import").nodes(1).start().await?;
    let node = cluster.node(cluster.settle(TIMEOUT).await?);
    let (mut source, mut target) = (redis.connect().await?, node.redis().await?);
    for line in SETUP {
        source.run(line).await?;
    }
    // Redis compresses the payload of DUMP, so a large value must be random.
    let large: Vec<u8> = std::iter::repeat_with(rand::random).take(17 << 20).collect();
    source.call(&[b"SET".as_slice(), b"large", &large]).await?.success()?;

    let operator = Operator::of(&cluster)?;
    let import = format!("redis import --from redis://{} --to {}", redis.address, node.redis_address);
    let document = operator.run_json(&import)?;
    ensure!(
        document["exit_code"] == 7 && document["data"]["rejected"][0]["key"]["text"] == "large",
        "{document}"
    );
    compare(&mut source, &mut target).await?;
    ensure!(target.run("TTL string").await?.integer()? > 0, "the time to live was lost");
    ensure!(operator.run_json(&import)?["error"]["code"] == "EK-1928", "existing keys were overwritten");

    source.run("DEL large").await?;
    let terminal = operator.terminal(&format!("{import} --replace --follow --expect-cluster test"))?;
    terminal.wait_for_screen("the end of the first copy", |screen| screen.contains("press Ctrl-C")).await?;
    for line in ["DEL set", "RPUSH list more", "SELECT 3", "SET string other", "SELECT 0"] {
        source.run(line).await?;
    }
    terminal.type_text(CTRL_C)?;
    terminal.wait_for_exit(0).await?;
    compare(&mut source, &mut target).await?;

    for key in ["string", "list", "sorted", "hash", "stream"] {
        let Reply::Bulk(payload) = target.run(&format!("DUMP {key}")).await? else {
            anyhow::bail!("{key} is missing")
        };
        source.call(&[b"RESTORE".as_slice(), key.as_bytes(), b"0", &payload, b"REPLACE"]).await?.success()?;
    }
    compare(&mut source, &mut target).await?;
    target.run("SELECT 3").await?;
    expect(&mut target, "GET string", Reply::bulk("other")).await?;

    target.run("SELECT 0").await?;
    let mut importer = Importer { operator, to: node.redis_address, source, target };
    importer.check_tls().await.context("a source with TLS")?;
    importer.check_passwords(redis.address).await.context("a source with passwords")?;
    cluster.finish().await
}

/// Imports one key with different options for the source.
struct Importer {
    operator: Operator,
    to: SocketAddr,
    source: Connection,
    target: Connection,
}

impl Importer {
    async fn check_tls(&mut self) -> Result<()> {
        let (home, from) = (self.operator.home(), ports::free()?);
        let authority = TestCa::new(&home.join("trusted"))?;
        TestCa::new(&home.join("other"))?;
        let files = authority.issue("source", &CertificateSpec::node("source"))?;
        let (certificate, key, port) = (files.certificate.display(), files.key.display(), from.port());
        let settings = format!("tls-cert-file {certificate} tls-key-file {key} tls-auth-clients no");
        self.source.run(&format!("CONFIG SET {settings} tls-port {port}")).await?;
        self.expect_error(from, "", CANNOT_CONNECT)?;
        self.expect_error(from, "--from-tls-ca other/ca.crt", TLS_FAILED)?;
        self.expect_copy(from, "--from-tls-ca trusted/ca.crt").await
    }

    async fn check_passwords(&mut self, from: SocketAddr) -> Result<()> {
        self.source.run("CONFIG SET requirepass first-secret").await?;
        self.source.run("AUTH first-secret").await?;
        self.source.run("ACL SETUSER importer on >second-secret allkeys +@read +@connection +info").await?;
        replace_file(&self.operator.home().join("first"), b"first-secret\n")?;
        replace_file(&self.operator.home().join("second"), b"second-secret")?;
        self.expect_error(from, "", UNAUTHENTICATED)?;
        self.expect_error(from, "--from-password-file second", UNAUTHENTICATED)?;
        self.expect_copy(from, "--from-password-file first").await?;
        self.expect_copy(from, "--from-user importer --from-password-file second").await
    }

    fn command(&self, from: SocketAddr, options: &str) -> String {
        let common = "--match counter --replace --expect-cluster test";
        format!("redis import --from {from} --to {} {common} {options}", self.to)
    }

    fn expect_error(&self, from: SocketAddr, options: &str, code: &str) -> Result<()> {
        let document = self.operator.run_json(&self.command(from, options))?;
        ensure!(document["error"]["code"] == code, "{options:?}: expected {code}, got {document}");
        Ok(())
    }

    async fn expect_copy(&mut self, from: SocketAddr, options: &str) -> Result<()> {
        let value = self.source.run("INCR counter").await?.integer()?;
        self.operator.run_successfully(&self.command(from, options))?;
        expect(&mut self.target, "GET counter", Reply::bulk(value.to_string())).await
    }
}

async fn compare(source: &mut Connection, target: &mut Connection) -> Result<()> {
    for line in READS {
        expect(target, line, source.run(line).await?).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Redis"]
async fn an_import_copies_the_streams_of_redis_8() -> Result<()> {
    let cluster = config("redis-8-import").nodes(1).start().await?;
    let node = &cluster.nodes()[0];
    for (package, releases) in [("redis-server=8.6.2", false), ("redis-server=8.8.0", true)] {
        let redis = ReferenceServer::start_package(package, &[]).await?;
        let (mut source, mut target) = (redis.connect().await?, node.redis().await?);
        let release = releases.then_some(&"XNACK stream group FAIL IDS 1 1-1");
        for line in SETUP.iter().chain([&"XADD stream IDMP producer first * c 3"]).chain(release) {
            source.run(line).await?;
        }
        target.run("FLUSHALL").await?;
        let import = format!("redis import --from redis://{} --to {}", redis.address, node.redis_address);
        elastickv_tests::operator::admin_on_cluster(&cluster, &import).await?.expect_status(0)?;
        for line in ["XRANGE stream - +", "XAUTOCLAIM stream group other 0 0", "XPENDING stream group"] {
            expect(&mut target, line, source.run(line).await?).await.context(package)?;
        }
    }
    cluster.finish().await
}
