//! Each command that may write is tried with many forms of arguments, on a key of each type.

use anyhow::{Result, ensure};
use elastickv_tests::redis::{Connection, Reply};

use super::{Tenant, repeat, text};

const COMMANDS: &str = include_str!("../../../../docs/redis-commands.md");
const LARGE_BYTES: usize = 2 << 20;
/// `$` stands for a large value. Each key has the name of its type.
const VALUES: [&str; 6] = [
    "SET string $",
    "HSET hash a $ b small",
    "RPUSH list small $ small small",
    "SADD set a $",
    "ZADD zset 1 a 2 $ 3 b",
    "XADD stream 1 a $",
];
/// `K` is the key. `S` and `M` are future times in seconds and in milliseconds, which differ in each repetition.
const FORMS: [&str; 16] = [
    "K",
    "K S",
    "K M",
    "K a",
    "K K",
    "K a S",
    "K S a",
    "K 0 a",
    "K 1 S",
    "K 0 -1",
    "K EX S",
    "K FIELDS 1 a",
    "K S FIELDS 1 a",
    "K M FIELDS 1 a",
    "K EX S FIELDS 1 a",
    "K K LEFT RIGHT",
];

fn with_times(line: &str, number: u32) -> Vec<String> {
    let seconds = 4_000_000_000 + u64::from(number);
    let word = |word| match word {
        "S" => seconds.to_string(),
        "M" => (1000 * seconds).to_string(),
        _ => word.to_owned(),
    };
    line.split(' ').map(word).collect()
}

async fn connect(user: &Tenant<'_>) -> Result<Connection> {
    let mut redis = user.redis(0).await?;
    redis.run("SELECT 1").await?;
    Ok(redis)
}

fn key_of(creation: &str) -> &str {
    creation.split(' ').nth(1).unwrap_or_default()
}

/// Writes the large values. Returns the command lines that are valid, and that keep their key.
pub async fn prepare(user: &Tenant<'_>) -> Result<Vec<String>> {
    let mut redis = connect(user).await?;
    let names =
        COMMANDS.lines().filter(|row| row.contains("` | write |")).filter_map(|row| row.split('`').nth(1));
    let mut lines = Vec::new();
    for (name, creation) in names.flat_map(|name| VALUES.map(|creation| (name, creation))) {
        let key = key_of(creation);
        let candidates = FORMS.map(|form| {
            let arguments = form.split(' ').map(|word| if word == "K" { key } else { word });
            Vec::from_iter([name].into_iter().chain(arguments)).join(" ")
        });
        // In a transaction, no command blocks.
        let transactions = candidates.iter().flat_map(|line| {
            ["MULTI", &format!("DEL {key}"), creation, line, &format!("EXISTS {key}"), "EXEC"]
                .map(|it| with_times(it, 0))
        });
        let replies = redis.pipeline(&Vec::from_iter(transactions)).await?;
        for (line, replies) in candidates.into_iter().zip(replies.chunks(6)) {
            if let [.., Reply::Array(results)] = replies
                && let [_, _, result, Reply::Integer(1)] = &results[..]
                && !matches!(result, Reply::Error(_))
            {
                lines.push(line);
            }
        }
    }
    ensure!(lines.len() > 100 && lines.iter().any(|line| line == "EXPIRE string S"), "{lines:?}");
    redis.run("FLUSHDB").await?;
    for creation in VALUES {
        redis.run(&creation.replace('$', &text(LARGE_BYTES))).await?;
    }
    // Repeated pops and trims can still empty a collection.
    lines.sort_by_key(|line| ["POP", "TRIM", "REM", "DEL"].iter().any(|word| line.contains(word)));
    Ok(lines)
}

pub async fn attack(user: &Tenant<'_>, lines: &[String]) -> Result<u32> {
    let mut redis = connect(user).await?;
    let mut accepted = 0;
    for line in lines {
        accepted += repeat(async |number| {
            let transaction = ["MULTI", line, "EXEC"].map(|line| with_times(line, number));
            let replies = redis.pipeline(&transaction).await?;
            // A command that has changed nothing would change nothing again.
            let is_useless =
                |result: &Reply| matches!(result, Reply::Error(_) | Reply::Nil | Reply::Integer(0));
            Ok(matches!(&replies[..], [.., Reply::Array(results)] if !results.iter().any(is_useless)))
        })
        .await?;
    }
    Ok(accepted)
}
