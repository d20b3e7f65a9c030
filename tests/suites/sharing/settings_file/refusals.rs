//! A file changes nothing if any of its entries is refused.

use anyhow::{Context, Result, ensure};
use elastickv_tests::certificates::replace_file;
use elastickv_tests::{test_slots, workspace};

use super::{APPLY, STRONG_TOKEN, apply, export, write};
use crate::sharing::{SharedCluster, Trial, YES, address};

/// Each of these sections would change the cluster.
const GOOD_SECTIONS: [(&str, &str); 8] = [
    ("backups", "backups:\n  target: file://HOME/new-backups\n"),
    ("journal", "journal:\n  keep: 30d\n"),
    ("users", "users:\n  app: {grants: [all=redis:*]}\n"),
    ("issuers", "issuers:\n"),
    ("quotas", "quotas:\n  redis/0: 1GiB\n"),
    ("public-data", "public-data: allow\n"),
    ("key-policy", "key-policy:\n  max-age: 30d\n"),
    ("placement", "placement:\n  dead-after: 1h\n"),
];

const NEW_TOKEN: &str = "users: {boss: {roles: [admin], token: 'file:next.token'}}";

/// A section, a last line for it, and a part of the error.
const BAD_LINES: [(&str, &str, &str); 17] = [
    ("users", "  zed: {grnts: []}", "grants"),
    ("users", "  zed: {grants: [read=shelf:x]}", ":18: users.zed.grants"),
    ("users", "  zed/2: {}", "zed/2"),
    ("users", "  zed: {token: env:MISSING}", "is not set"),
    ("users", "  zed: {grants: [admin]}", "roles"),
    ("quotas", "  redis/1: 0B", "above zero"),
    ("users", "  zed: {token: file:weak}", "BadSecret"),
    ("users", "  zed: {token: SECRET}", "env:NAME"),
    ("users", "  app: {}", "app"),
    ("issuers", "  corp: {url: 'https://127.0.0.1:1'}", "Issuer"),
    ("quotas", "  redis:shop:*: 1GiB", "BadResource"),
    ("quotas", "  redis/1: much", "a size"),
    ("key-policy", "  window: 25:00-26:00", "two times of day"),
    ("backups", "  every: 1ms", "interval"),
    ("journal", "  marks: [shelf:x]", "shelf"),
    ("placement", "  replicas: 0", "replicas"),
    ("placement", "  replica: 3", "replicas"),
];

pub fn check_bad_files(trial: &Trial) -> Result<()> {
    let home = trial.operator.home();
    std::fs::write(home.join("weak"), "passwordpasswordpasswordpassword")?;
    let before = export(trial)?;
    for (section, bad_line, expected) in BAD_LINES {
        let mut sections = GOOD_SECTIONS;
        sections.sort_by_key(|(name, _)| *name == section);
        let good = sections.map(|(_, text)| text).concat().replace("HOME", &home.display().to_string());
        write(trial, &format!("{good}{}\n", bad_line.replace("SECRET", STRONG_TOKEN)))?;
        let document = trial.operator.run_json(&format!("{APPLY} {YES}"))?;
        let error = document["error"].to_string();
        println!("{bad_line}: {error}");
        ensure!(error.contains(expected) && error.contains("settings.yaml:"), "{bad_line}: {document}");
        ensure!(!error.contains(STRONG_TOKEN), "the error shows a secret");
        ensure!(export(trial)? == before, "{bad_line}: the settings have changed");
        ensure!(
            !home.join("secrets").exists() && !home.join("new-backups").exists(),
            "{bad_line}: new files"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn nothing_is_lost_by_accident() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("settings-losses").await?;
    let trial = &cluster.trial;
    let home = trial.operator.home();
    replace_file(&home.join("next.token"), STRONG_TOKEN.as_bytes())?;
    apply(trial, "users: {boss: {roles: [admin]}, app: {grants: [all=redis:*]}}\nquotas: {redis/0: 1GiB}")?;
    let before = export(trial)?;

    for (file, status) in [("quotas: {redis/0: 1GiB}", [0, 0]), ("quotas:", [0, 9]), ("quota:", [2, 2])] {
        write(trial, file)?;
        for (mode, status) in ["review", "drift"].into_iter().zip(status) {
            let runbook = workspace::root().join("docs/runbooks/check-settings.sh");
            let script = format!("EK_ADMIN=$admin {} trial settings.yaml {mode}", runbook.display());
            let output = trial.operator.script(&script)?;
            ensure!(output.status.code() == Some(status), "{mode} of {file}: {output:?}");
        }
    }

    write(trial, "users:\nquotas:\n")?;
    let kept = trial.run("cluster apply -f settings.yaml")?["kept"].take();
    ensure!(kept.as_array().context("no list")?.len() == 3, "{kept}");

    let shorter = format!("backups: {{target: 'file://{}/backups', keep: 2d}}", home.display());
    for loss in ["users: {boss: {roles: [admin]}}", "users: {boss: {roles: [admin]}, app: {}}", &shorter] {
        write(trial, loss)?;
        let plan = trial.operator.run_json(&format!("{APPLY} --dry-run"))?;
        ensure!(plan["data"]["changes"][0]["losses"][0].is_string(), "{loss}: {plan}");
        trial.expect_failure(APPLY, "Confirm", "--yes")?;
    }

    let as_boss = format!("{APPLY} {YES} {}", login(trial, "secrets/boss.token"));
    for lock_out in ["users: {deputy: {roles: [admin]}}", "users: {boss: {roles: [operate]}}", NEW_TOKEN] {
        write(trial, lock_out)?;
        trial.expect_failure(&as_boss, "LockOut", "boss")?;
    }
    ensure!(export(trial)? == before, "a refused file has changed the settings");
    trial.run(&format!("{as_boss} --keep-old 1h"))?;
    ensure!(!cluster.logs().contains(STRONG_TOKEN) && !export(trial)?.to_string().contains(STRONG_TOKEN));

    // The file must not undo a rotation after a leak.
    trial.run(&format!("user rotate boss {YES}"))?;
    trial.expect_failure(&format!("{APPLY} {YES} --keep-old 1h"), "BadSecret", "replaced earlier")?;
    check_renewal(trial)?;
    check_marks_of_quotas(trial)?;

    cluster.restart_with("--testing-without=own-login,replaced-secrets").await?;
    check_without_the_rules(trial)
}

fn login(trial: &Trial, token_file: &str) -> String {
    let endpoint = address(0, trial.port);
    format!("--context none --endpoint {endpoint} --tls-ca trial/ca.crt --token-file {token_file}")
}

/// The control run: a file revives the replaced token, and then takes the role of its owner.
fn check_without_the_rules(trial: &Trial) -> Result<()> {
    let as_boss = login(trial, "next.token");
    trial.run(&format!("user remove both {YES}"))?;
    trial.expect_failure(&format!("cluster export {as_boss}"), "Unauthenticated", "token")?;
    apply(trial, NEW_TOKEN)?;
    write(trial, "users: {boss: {roles: [operate]}}")?;
    trial.run(&format!("{APPLY} {YES} {as_boss}"))?;
    trial.expect_failure(&format!("cluster export {as_boss}"), "NotPermitted", "boss")
}

fn check_marks_of_quotas(trial: &Trial) -> Result<()> {
    trial.run("kv put used/key value")?;
    apply(trial, "quotas: {'kv:used/*': 2GiB, 'kv:empty/*': 2GiB}")?;
    for (quota, is_marked) in [
        ("'kv:used/*': 1GiB", true),
        ("'kv:used/*': 3GiB", false),
        ("'kv:us*': 3GiB", true),
        // The lower quota of the shorter prefix already limits these keys.
        ("'kv:used/k*': 3GiB", false),
        ("'kv:empty/*': 1GiB", false),
        ("'table:*': 1GiB", false),
    ] {
        write(trial, &format!("quotas: {{{quota}}}"))?;
        let plan = trial.operator.run_json("cluster apply -f settings.yaml --dry-run")?;
        let change = &plan["data"]["changes"][0];
        ensure!(change.is_object() && change["losses"][0].is_string() == is_marked, "{quota}: {plan}");
    }
    Ok(())
}

/// A new access key renews a user that has no token. Otherwise, the plan says that both secrets end together.
fn check_renewal(trial: &Trial) -> Result<()> {
    let keys = "valid-for: 30d, access-key-id: 'file:id', secret-access-key: 'file:key'";
    for (name, token, is_renewed) in [("one", "", true), ("both", ", token: 'file:next.token'", false)] {
        write(trial, &format!("users: {{{name}: {{{keys}{token}}}}}"))?;
        let mut ends = Vec::new();
        for number in 0..2 {
            std::fs::write(trial.operator.home().join("id"), format!("ACCESSKEYNUMBER{number}{name}"))?;
            std::fs::write(trial.operator.home().join("key"), format!("{STRONG_TOKEN}{number}"))?;
            let plan = trial.run(&format!("cluster apply -f settings.yaml {YES}"))?;
            ensure!(plan.to_string().contains("replace both") == (number == 1 && !is_renewed), "{plan}");
            ends.push(trial.run(&format!("user show {name}"))?["user"]["secrets_expire_at"].take());
        }
        ensure!(ends[0].is_string() && (ends[0] != ends[1]) == is_renewed, "{name}: {ends:?}");
    }
    Ok(())
}
