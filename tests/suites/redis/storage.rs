//! What Redis commands leave in the store and on the disks.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::canaries::{self, Canary, CanarySearch};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::Node;
use elastickv_tests::cluster::kek;
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::key_spaces::{REDIS_KEYS, tag_of};

use crate::ranges::back_up_with_small_ranges;
use crate::redis::common::{expect, steady_config};
use crate::redis::reserved_keys;

/// A collection with this many canaries needs several pages.
const LARGE: usize = 200;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn collections_are_encrypted_and_leave_nothing_behind() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = steady_config("redis-storage").encrypted().start().await?;
    // A follower is used because the leader also stores the responses to forwarded commands.
    let [leader, follower, _] = cluster.leader_and_followers().await?;
    reserved_keys::check(&follower.client(), &mut follower.redis().await?).await?;
    check_key_spaces_are_separate(follower).await?;
    check_pages_are_deleted(leader, follower).await?;

    let before = Secrets::write(&mut follower.redis().await?).await?;
    cluster.settle(TIMEOUT).await?;
    cluster.encrypt().await?;
    let after = Secrets::write(&mut follower.redis().await?).await?;
    ensure!(count_pages(leader).await? > 0, "no collection has pages");
    cluster.check_digests().await?;
    for node in cluster.nodes() {
        node.client().snapshot(false).await?;
    }
    back_up_with_small_ranges(&cluster).await?;
    for index in cluster.node_indexes() {
        ensure!(cluster.terminate(index).await?.success(), "a node has failed");
    }

    for node in cluster.nodes() {
        let found = CanarySearch::of(&before.canaries)?.below(&node.data_dir)?;
        println!("{}, written before the cutovers: {} canaries", node.name, found.canaries());
        ensure!(found.canaries() == before.canaries.len(), "the search must find all plaintext: {found}");
        ensure!(before.has_score_below(&node.data_dir)?, "the search must find plaintext scores");
    }
    // This directory also contains the logs and the backup.
    let found = CanarySearch::of(&after.canaries)?.below(cluster.scratch())?;
    println!("all nodes, written after the cutovers: {found}");
    ensure!(found.canaries() == 0, "{found}");
    ensure!(!after.has_score_below(cluster.scratch())?, "a file contains a score");
    cluster.finish().await
}

/// Random data that was written to the cluster.
#[derive(Debug, Default)]
struct Secrets {
    canaries: Vec<Canary>,
    scores: Vec<f64>,
}

impl Secrets {
    /// Put secrets into names, and into every part of every type. A second call adds to the same keys.
    async fn write(connection: &mut Connection) -> Result<Self> {
        let mut secrets = Self::default();
        let mut lines = Vec::new();
        for size in [1, LARGE] {
            for _ in 0..size {
                lines.extend([
                    "SET CANARY value".to_owned(),
                    format!("HSET hash:{size} CANARY CANARY"),
                    format!("RPUSH list:{size} CANARY"),
                    format!("SADD set:{size} CANARY"),
                    format!("ZADD sorted:{size} {} CANARY", secrets.new_score()),
                    format!("XADD stream:{size} * CANARY CANARY"),
                ]);
            }
            let group = secrets.new_canary();
            lines.extend([
                format!("XGROUP CREATE stream:{size} {group} 0"),
                format!("XREADGROUP GROUP {group} CANARY STREAMS stream:{size} >"),
                format!("LMOVE list:{size} list:{size} RIGHT LEFT"),
            ]);
        }
        lines.extend(
            [
                "SET string CANARY",
"RPUSH CANARY element",
"COPY set:200 CANARY",
"SET {CANARY}:tagged value EX 3600",
                "GEOADD places 13.4 52.5 CANARY",
                "SCRIPT LOAD return'CANARY'",
                "EVAL return(redis.call('SADD','by-script','CANARY')) 0",
                "FUNCTION LOAD REPLACE #!lua\tname=secret\nredis.register_function('f',function()return'CANARY'end)",
            ]
            .map(str::to_owned),
        );
        let commands: Vec<Vec<_>> =
            lines.iter().map(|line| line.split(' ').map(|word| secrets.fill_in(word)).collect()).collect();
        for (line, reply) in lines.iter().zip(connection.pipeline(&commands).await?) {
            reply.success().with_context(|| line.clone())?;
        }
        Ok(secrets)
    }

    /// Replace `CANARY` with a new canary, and a tab with a space.
    fn fill_in(&mut self, word: &str) -> String {
        let word = word.replace('\t', " ");
        if word.contains("CANARY") { word.replace("CANARY", &self.new_canary()) } else { word }
    }

    /// Canaries consist of letters, so that they can be part of a script.
    fn new_canary(&mut self) -> String {
        let canary = [(); canaries::BYTES].map(|()| rand::random_range(b'a'..=b'z'));
        self.canaries.push(canary);
        String::from_utf8_lossy(&canary).into_owned()
    }

    fn new_score(&mut self) -> f64 {
        let score = 1.0 + rand::random::<f64>();
        self.scores.push(score);
        score
    }

    /// Scores are too short for canaries. This searches for them as text and in both byte orders. It ignores the byte
    /// with the sign, because encodings that preserve the order change this byte.
    fn has_score_below(&self, dir: &Path) -> Result<bool> {
        let forms = |score: &f64| {
            [score.to_string().into_bytes(), score.to_be_bytes()[1..].into(), score.to_le_bytes()[..7].into()]
        };
        let patterns = aho_corasick::AhoCorasick::new(self.scores.iter().flat_map(forms))?;
        Ok(kek::contents(dir)?.iter().any(|(_, content)| patterns.is_match(content)))
    }
}

async fn check_key_spaces_are_separate(node: &Node) -> Result<()> {
    let (mut redis, grpc) = (node.redis().await?, node.client());
    grpc.put("counter".into(), "41".into(), Bytes::new()).await?;
    expect(&mut redis, "INCR counter", Reply::Integer(1)).await?;
    redis.run("FLUSHALL").await?;
    let value = grpc.get("counter".into(), Linearizable).await?;
    ensure!(value == Some("41".into()), "gRPC has read {value:?}");
    Ok(())
}

async fn check_pages_are_deleted(leader: &Node, node: &Node) -> Result<()> {
    let mut redis = node.redis().await?;
    let elements: String = (0..LARGE).map(|number| format!(" {number:064}")).collect();
    let mut pages = 0;
    for key in ["deleted", "overwritten", "expired", "renamed"] {
        redis.run(&format!("SADD {key}{elements}")).await?;
        let before = std::mem::replace(&mut pages, count_pages(leader).await?);
        ensure!(pages > before, "the set {key} has no pages");
    }
    for line in
        ["DEL deleted", "SET overwritten string", "PEXPIRE expired 50", "RENAME renamed other", "DEL other"]
    {
        redis.run(line).await?;
    }
    wait::until("all pages to be deleted", TIMEOUT, || async {
        let left = count_pages(leader).await?;
        ensure!(left == 0, "{left} of {pages} pages are left");
        Ok(())
    })
    .await
}

async fn count_pages(leader: &Node) -> Result<usize> {
    let rows = leader.client().as_internal().scan_all(Linearizable).await?;
    Ok(rows.iter().filter(|(key, _)| key.starts_with(REDIS_KEYS) && tag_of(key) == Some(b'p')).count())
}
