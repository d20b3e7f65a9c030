//! After the loss of the KEK and of all nodes, a recovery key restores the data into a new cluster.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::process::run;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{conda, test_slots};
use jiff::{SignedDuration, Timestamp};

use super::customer::Customer;
use super::replace_kek::BUNDLED;
use super::{NODES, YES, configure, has_cause};
use crate::artifacts::setup::Trial;
use crate::backups::users::wait_until_covered;
use crate::backups::{items, objects};

/// Returns a whole second that is after all earlier writes, and before all later ones.
async fn second_between_writes() -> Result<Timestamp> {
    let second = Timestamp::from_second(Timestamp::now().as_second() + 2)?;
    wait::until_true("the second", TIMEOUT, async || {
        Timestamp::now() > second + SignedDuration::from_secs(2)
    })
    .await?;
    Ok(second)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs age"]
async fn a_recovery_key_restores_five_protocols_after_a_change_and_the_loss_of_the_kek() -> Result<()> {
    let age = conda::install("age")?;
    let _slot = test_slots::acquire().await?;
    let lost = Trial::new("lost-kek")?;
    lost.run(&format!("{} --generate-recovery-key", lost.init_line("trial")))?;
    lost.shell("mv trial/recovery-key.txt generated.txt")?;
    let lost = lost.start_with_backups().await?;
    let customer = Customer::create(&lost, "shop", 3)?;
    customer.write("wanted")?;
    let second = second_between_writes().await?;
    customer.write("later")?;
    lost.set_keks(&NODES, &lost.new_kek("kek-2")?, BUNDLED)?;
    lost.run(&format!("encryption replace-kek {YES}"))?;
    wait_until_covered(&lost).await?;
    ensure!(has_cause(&lost.run("encryption report")?["exposure"], "RecoveryKey"));
    lost.run(&format!("backup drill --recovery-key generated.txt --server {}", lost.server.display()))?;

    // The existing backups get a key that is added later.
    let public_key = |name: &str| run(Command::new(age.join("age-keygen")).arg("-y").arg(lost.path(name)));
    for name in ["added.txt", "stranger.txt"] {
        run(Command::new(age.join("age-keygen")).arg("-o").arg(lost.path(name)))?;
    }
    let (generated, added) = (public_key("generated.txt")?, public_key("added.txt")?);
    let keys = format!("{},{}", generated.trim(), added.trim());
    NODES.iter().try_for_each(|node| configure(&lost.bundle(node), &[("recovery-keys", &keys)]))?;
    let have_both = |list: &serde_json::Value| {
        items(&list["data"]["backups"]).iter().all(|backup| items(&backup["recovery_keys"]).len() == 2)
    };
    lost.wait_for("backup list", have_both).await?;
    let mut wrapped = objects(&lost.path("backups"))?;
    wrapped.retain(|path| path.extension().is_some_and(|extension| extension == "age"));
    for object in &wrapped {
        let mut decrypt = Command::new(age.join("age"));
        decrypt.args(["-d", "-o", "/dev/null", "-i", "generated.txt", "-i", "added.txt"]).arg(object);
        run(decrypt.current_dir(lost.operator.home()))?;
    }

    let object = wrapped.last().context("no object")?;
    fs::remove_file(object)?;
    wait::until_true("a verification to repair the object", TIMEOUT, async || object.exists()).await?;

    // Only the settings name the keys. An object in the target does not.
    let planted = wrapped.first().context("no object")?.with_file_name(public_key("stranger.txt")?.trim());
    fs::write(planted.with_extension("age"), "")?;
    let newest = lost.run(&format!("backup create file://{}", lost.path("other").display()))?;
    ensure!(!newest.to_string().contains(public_key("stranger.txt")?.trim()), "{newest}");

    lost.nodes.iter().try_for_each(|node| node.kill().map(drop))?;
    lost.shell("rm -r trial kek-2")?;
    let mut new = Trial::new("new-kek")?;
    new.run(&new.init_line("trial"))?;
    new.start_nodes().await?;
    let restore = format!("backup restore {} --at {second} {YES}", lost.target());
    let with_key = |name: &str| format!("{restore} --recovery-key {}", lost.path(name).display());
    new.expect_failure(&restore, "KekMismatch", "needs the KEK")?;
    ensure!(new.operator.run_json(&with_key("stranger.txt"))?["ok"] == false);
    new.run(&format!("{} --dry-run", with_key("added.txt")))?;
    new.run(&with_key("generated.txt"))?;
    Customer::log_in(&new, "reader", "shop", 3)?.check("wanted")
}

#[test]
fn no_request_has_a_field_for_a_recovery_key() -> Result<()> {
    use prost::Message;
    let files = prost_types::FileDescriptorSet::decode(elastickv_proto::DESCRIPTORS)?.file;
    let messages = files.iter().flat_map(|file| &file.message_type);
    let with_keys =
        messages.filter(|message| message.field.iter().any(|field| field.name().contains("recovery_key")));
    // Only responses contain this message.
    ensure!(Vec::from_iter(with_keys.map(|message| message.name())) == ["KnownBackup"]);
    Ok(())
}
