//! The transcripts of `cluster export` and `cluster apply`.

use std::fs;
use std::io::Write;

use anyhow::Result;
use elastickv_tests::certificates::replace_file;
use elastickv_tests::{test_slots, transcripts};

use super::{APPLY, STRONG_TOKEN, write};
use crate::sharing::{Trial, YES, address};

const FIRST: &str = "\
users:
  deploy: {roles: [admin], token: env:DEPLOY_TOKEN}
  shop:
    grants: [write=redis:shop:*, all=table:shop-*]
    access-key: true
quotas:
  redis/0: 2GiB
";
const SECOND: &str = "\
users:
  deploy: {roles: [admin]}
  shop:
    grants: [write=redis:shop:*]
    access-key: true
    connections: 200
quotas:
  bucket:*: 10GiB
journal:
  keep: 90d
";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn an_operator_reviews_and_applies_a_file() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut trial = Trial::new("settings-commands")?;
    trial.run(&trial.init_line_with("trial", 1, crate::sharing::GENERATED_KEK))?;
    trial.start_nodes().await?;
    trial.operator.add_placeholder("127.0.0.11", "10.0.0.11");

    write(&trial, &FIRST.replace("grants", "grant"))?;
    trial.operator.expect_error("EK-0021", APPLY, 2)?;
    trial.operator.advice("EK-0021").shows("users:");
    write(&trial, FIRST)?;
    trial.operator.set_environment_variable("DEPLOY_TOKEN", "correct-horse");
    trial.operator.expect_error("EK-1122", APPLY, 2)?;
    trial.operator.set_environment_variable("DEPLOY_TOKEN", STRONG_TOKEN);
    trial.operator.record_text(APPLY, 0)?;
    trial.operator.record("cluster export", 0)?;

    write(&trial, SECOND)?;
    trial.operator.expect_error("EK-0022", &format!("{APPLY} --dry-run"), 9)?;
    let asking = trial.operator.terminal(APPLY)?;
    let plan = asking.wait_for_screen("the question", |screen| screen.trim_end().ends_with(':')).await?;
    trial.operator.capture("cluster apply asks", APPLY, &[&plan]);
    asking.type_text("trial\n")?;
    asking.wait_for_exit(0).await?;
    trial.operator.record_json(&format!("{APPLY} {YES}"), 0)?;
    trial.operator.record_text(APPLY, 0)?;

    change_settings_during_the_plan(&mut trial)?;

    write(&trial, "users:\n")?;
    replace_file(&trial.operator.home().join("token"), STRONG_TOKEN.as_bytes())?;
    let endpoint = address(0, trial.port);
    trial
        .run(&format!("context add deploy --endpoint {endpoint} --tls-ca trial/ca.crt --token-file token"))?;
    trial.operator.expect_error("EK-1123", &format!("{APPLY} --context deploy"), 3)?;
    trial.operator.compare_with_golden()?;
    transcripts::compare_commands(trial.operator.recorded())
}

/// The command reads the secret after the settings, so a pipe stops it between the two.
fn change_settings_during_the_plan(trial: &mut Trial) -> Result<()> {
    write(trial, "users: {deploy: {roles: [admin], token: 'file:pipe', certificate: true}}")?;
    trial.operator.script("mkfifo pipe")?;
    let (line, begin) = ("cluster apply -f settings.yaml", trial.operator.recorded().len());
    for (flags, size) in [(&[][..], "1GiB"), (&["-o", "json"], "2GiB")] {
        let command = trial.operator.command(line, flags).spawn()?;
        let mut pipe = fs::File::options().write(true).open(trial.operator.home().join("pipe"))?;
        trial.run(&format!("quota set redis/1 {size}"))?;
        pipe.write_all(STRONG_TOKEN.as_bytes())?;
        drop(pipe);
        let output = command.wait_with_output()?;
        if flags.is_empty() {
            trial.operator.record_text_output(line, &output, 11);
        } else {
            trial.operator.record_json_output(line, &output, 11);
        }
    }
    trial.operator.expect_code_since("EK-0023", begin);
    Ok(())
}
