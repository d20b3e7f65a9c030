//! The first ten minutes of a new user: `elastickv dev` in one terminal, `elastickv-admin` in others.

use std::fs;

use anyhow::{Result, ensure};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::transcripts::{INTERRUPT, Operator, Terminal};
use elastickv_tests::{ports, workspace};

const TRANSCRIPT: &str = "first-steps";
const BOOKING: &str = "check seat/12 absent\nput seat/12 ada\nput guest/ada seat/12\n";
const JOB: &str = r#"printf 'check %s %s\nput report done\n' "$ELASTICKV_LOCK_KEY" "$ELASTICKV_LOCK_TOKEN" | "$admin" kv txn -"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_new_user_gets_from_the_dev_server_to_encrypted_data() -> Result<()> {
    let scratch = Scratch::new("first-steps")?;
    let mut user = Operator::at(&scratch.path().join("user"))?;
    let (address, http, redis, dynamodb) = (ports::free()?, ports::free()?, ports::free()?, ports::free()?);
    user.add_placeholder(address, "127.0.0.1:50051");
    user.add_placeholder(http, "127.0.0.1:50080");
    user.add_placeholder(redis, "127.0.0.1:6379");
    user.add_placeholder(dynamodb, "127.0.0.1:8000");
    let redis_cluster = ports::free()?;
    user.add_placeholder(redis_cluster, "127.0.0.1:7379");
    let sqs = ports::free()?;
    user.add_placeholder(sqs, "127.0.0.1:9324");
    let s3 = ports::free()?;
    user.add_placeholder(s3, "127.0.0.1:9000");
    user.set_environment_variable("ELASTICKV_ENDPOINT", &address.to_string());
    user.set_environment_variable("admin", &workspace::admin()?.display().to_string());
    fs::write(user.home().join("booking.txt"), BOOKING)?;
    fs::write(user.home().join("job.sh"), JOB)?;
    let (program, home) = (workspace::testing_server()?, user.home().to_owned());
    let start_server = async || {
        let options = format!(
            "dev --port {} --http-port {} --redis-port {} --dynamodb-port {} --sqs-port {} --s3-port {} \
             --redis-cluster-port {} --bucket photos --queue jobs,orders.fifo",
            address.port(),
            http.port(),
            redis.port(),
            dynamodb.port(),
            sqs.port(),
            s3.port(),
            redis_cluster.port()
        );
        let line = [program.display().to_string()].into_iter().chain(options.split(' ').map(str::to_owned));
        let server = Terminal::run(&line.collect::<Vec<_>>(), |command| {
            command.current_dir(&home);
        })?;
        server.wait_for_screen("the server to be ready", |screen| screen.contains("Ctrl-C to stop")).await?;
        anyhow::Ok(server)
    };

    let server = start_server().await?;
    user.capture_program(TRANSCRIPT, "elastickv dev", &server.text());
    for line in ["kv put greeting hello", "kv get greeting", "kv list"] {
        step(&mut user, line)?;
    }
    let now = user.run_json("kv list")?["data"]["read_ts"].to_string().replace('"', "");
    let watch_line = format!("kv watch seat/ --after {now}");
    let watch = user.terminal(&format!("{watch_line} --progress off"))?;
    for line in ["kv txn booking.txt", "kv lock locks/report -- sh job.sh", "kv delete seat/12"] {
        step(&mut user, line)?;
    }
    watch.wait_for_screen("the last change", |screen| screen.contains("delete")).await?;
    watch.type_text(INTERRUPT)?;
    let changes = watch.wait_for_exit(0).await?.screen;
    user.capture(TRANSCRIPT, &watch_line, &[&changes]);

    for line in ["enable-storage-envelope", "enable-raft-envelope"] {
        step(&mut user, &format!("encryption {line} --yes --expect-cluster dev"))?;
    }
    step(&mut user, "encryption rewrite")?;
    ensure!(user.run_json("encryption report")?.to_string().contains("fully-encrypted"));

    // After a restart, the node must still have its data and its KEK.
    stop(server).await?;
    let server = start_server().await?;
    ensure!(user.run_json("s3 list")?["data"]["buckets"][0]["name"] == "photos");
    ensure!(user.run_json("sqs list")?["data"]["queues"][1]["name"] == "orders.fifo");
    step(&mut user, "kv get guest/ada")?;
    stop(server).await?;
    user.compare_with_golden()
}

/// Runs a command that must succeed, and adds it to the transcript.
fn step(user: &mut Operator, line: &str) -> Result<()> {
    let output = user.run(line, "", &[])?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{line}: {text}");
    user.capture(TRANSCRIPT, line, &[&text]);
    Ok(())
}

async fn stop(server: Terminal) -> Result<()> {
    server.type_text(INTERRUPT)?;
    server.wait_for_exit(0).await.map(drop)
}
