//! The transcripts of the `user` commands and of `encryption enable`.

use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use elastickv_tests::certificates::replace_file;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::transcripts::{self, Operator};
use elastickv_tests::wait::{self, TIMEOUT};

use super::Trial;

pub fn run_all(trial: &mut Trial) -> Result<()> {
    for line in
        ["user add shop write=redis:shop:* all=table:shop-* --access-key", "user rotate shop --keep-old 1h"]
    {
        let (output, _) = trial.run_with_secrets(line)?;
        trial.operator.record_text_output(line, &output, 0);
    }
    let operator = &mut trial.operator;
    operator.record_json("user add prometheus monitor", 0)?;
    operator.record_json("user rotate prometheus", 0)?;
    for line in [
        "user grant shop read=kv:prices/* write=channel:shop.*",
        "user revoke shop all=channel:*",
        "user limit shop --connections 200 --rate 5000",
        "user can shop write redis/0:shop:cart",
        "user show shop",
        "user list",
    ] {
        operator.record(line, 0)?;
    }
    // These errors name the leader. The comparison treats all addresses of this form as equal.
    for number in 1..=3 {
        operator.add_placeholder(format!("127.0.0.1{number}"), &format!("10.0.0.1{number}"));
    }
    operator.expect_error("EK-1105", "user show shoe", 2)?;
    operator.advice("EK-1105").shows("shop");
    operator.expect_error("EK-1106", "user add shop", 3)?;
    operator.advice("EK-1106").shows("Token");
    operator.expect_error("EK-1107", "user grant shop read=kv:new write=redis:a*b", 2)?;
    operator.advice("EK-1107").shows("write=");
    operator.expect_error("EK-1109", "user can shop read kv:new", 9)?;
    operator.advice("EK-1109").resolves();
    operator.record_text("user remove shop", 0)?;
    operator.record_json("user remove prometheus", 0).map(drop)
}

pub async fn run_quota_commands(trial: &mut Trial) -> Result<()> {
    trial.operator.record("quota set bucket:* 10GiB", 0)?;
    trial.run("quota set kv:prices/* 16B")?;
    trial.wait_for("kv put prices/tea three-fifty", |put| put["ok"] == false).await?;
    let id = trial.run("cluster resolve table:shop-orders")?["id"].take();
    let operator = &mut trial.operator;
    operator.add_placeholder(id.as_str().context("no id")?, "table:ID");
    operator.record("cluster resolve table:shop-orders", 0)?;
    operator.record("quota list", 0)?;
    operator.expect_error("EK-1111", "kv put prices/tea 4", 3)?;
    operator.advice("EK-1111").shows("kv:prices/*");
    operator.expect_error("EK-1112", "quota set redis:shop:* 1GiB", 2)?;
    operator.record("quota remove kv:prices/*", 0).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn an_existing_cluster_is_encrypted_and_keeps_an_administrator() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("enable").nodes(1).with_tls().encrypted().start().await?;
    let mut operator = Operator::of(&cluster)?;
    let added = operator.run_json("user add boss admin --access-key")?;
    let token_file = operator.home().join("boss.token");
    std::fs::write(&token_file, added["data"]["token"].as_str().context("no token")?)?;
    std::fs::set_permissions(token_file, std::fs::Permissions::from_mode(0o600))?;

    let (line, begin) = ("user add shop --access-key", operator.recorded().len());
    let output = operator.run(line, "", &[])?;
    for word in String::from_utf8_lossy(&output.stdout).split_whitespace().filter(|word| word.len() > 16) {
        operator.add_placeholder(word, "SECRET");
    }
    operator.record_text_output(line, &output, 0);
    operator.record_json("user rotate shop", 0)?;
    operator.expect_code_since("EK-1110", begin);

    let (line, begin) = ("encryption enable --yes --expect-cluster test", operator.recorded().len());
    operator.run_successfully("encryption enable-storage-envelope --yes --expect-cluster test")?;
    operator.advice("EK-1110").recorded().resolves();
    let again = operator.record_json(line, 0)?;
    ensure!(again["changed"] == false && again["data"]["fully_encrypted"] == true, "{again}");
    transcripts::compare_commands(&operator.recorded()[begin..])?;

    replace_file(&cluster.authority()?.access_file(), b"certificates: [{ name: owner, roles: [read] }]\n")?;
    let is_refused = async || operator.run_successfully("user list").is_err();
    wait::until_true("the new access file", TIMEOUT, is_refused).await?;
    operator.expect_error("EK-1108", "user remove boss --token-file boss.token", 3)?;
    operator.advice("EK-1108").with("NAME", "deputy").resolves();
    operator.compare_with_golden()?;
    cluster.abandon();
    Ok(())
}
