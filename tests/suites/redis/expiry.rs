//! A key expires after a command has read it, but before the commit.

use anyhow::{Result, ensure};
use elastickv_tests::redis::Reply;
use elastickv_tests::wait::TIMEOUT;

use crate::redis::common::{expect, patient_config};

const COMMAND_EXECUTED: &str = "redis-command-executed";
const TIME_TO_LIVE_MS: i64 = 600_000;

/// The command that creates the key, the command during which the key expires, and the reply to that command.
/// `LARGE` stands for elements that need several pages.
const CASES: &[(&str, &str, i64)] = &[
    // These commands commit without a conflict. Their replies show that the key existed.
    ("SADD key a b", "SUNIONSTORE copy key", 2),
    ("SADD key LARGE", "SUNIONSTORE copy key", 3),
    ("SET key 41", "INCR key", 42),
    ("RPUSH key a", "RPUSH key b", 2),
    // These commands would extend the life of the key. They run again, and find no key.
    ("SET key 41", "PERSIST key", 0),
    ("SET key 41", "EXPIRE key 1000000", 0),
    // These commands would change or move pages that may already be deleted. They run again too.
    ("RPUSH key LARGE", "RPUSHX key d", 0),
    ("RPUSH key LARGE", "MOVE key 1", 0),
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn an_expiry_is_a_conflict_only_if_the_commit_revives_the_key_or_changes_its_pages() -> Result<()> {
    // Without the ceiling, timestamps follow the wall clock. So the test decides when a key expires.
    let config = patient_config("redis-expiry").nodes(1).setting("testing-without", "ceiling");
    let config = config.setting("gc-retention", "24h").with_adjustable_clocks().with_fault_points();
    let cluster = config.start().await?;
    let index = cluster.settle(TIMEOUT).await?;
    let (points, mut client) = (&cluster.node(index).fault_points, cluster.node(index).redis().await?);
    let mut offset_ms = 0;
    let mut advance_clock = |ms| {
        offset_ms += ms;
        cluster.set_clock_offset(index, offset_ms)
    };
    let large = ["a", "b", "c"].map(|letter| letter.repeat(3000)).join(" ");
    for (number, (create, command, expected)) in CASES.iter().enumerate() {
        for line in [create.replace("LARGE", &large), format!("PEXPIRE key {TIME_TO_LIVE_MS}")] {
            client.run(&line).await?;
            // With this clock, a read can miss a write of the same millisecond.
            advance_clock(1)?;
        }
        points.pause_at(COMMAND_EXECUTED, 1)?;
        client.send(&command.split(' ').collect::<Vec<_>>()).await?;
        points.wait_for_pause(COMMAND_EXECUTED, number + 1, TIMEOUT).await?;
        advance_clock(TIME_TO_LIVE_MS)?;
        points.release(COMMAND_EXECUTED)?;
        let reply = client.receive().await?;
        ensure!(reply == Reply::Integer(*expected), "{create}, {command}: the reply is {reply:?}");
        advance_clock(1)?;
        expect(&mut client, "EXISTS key", Reply::Integer(0)).await?;
    }
    cluster.finish().await
}
