//! What a node does when it starts, with and without keys.

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::ClusterConfig;

use crate::keys::common::{
    check_encrypted, check_value, encrypt, is_in_files, put, replace_flags, restart, start_and_settle, stop,
};
use crate::keys::data_directory::DataDirectory;

const CANARY: &str = "a-canary-that-is-looked-for-in-files";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_node_without_keys_writes_load_marks_but_no_sidecar() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("marks").nodes(1).encrypted().start().await?;
    let node = &cluster.nodes()[0];
    let directory = DataDirectory::of(node);
    put(&cluster, "colour", CANARY).await?;
    let first = directory.token()?;
    restart(&cluster, node.index).await?;
    check_value(&cluster, "colour", CANARY).await?;
    ensure!(directory.token()? != first, "each start must have its own token");
    ensure!(!directory.sidecar_path().exists(), "there must be no sidecar without keys");
    ensure!(is_in_files(&node.data_dir.join("groups/1/state"), CANARY)?, "rows are plaintext without keys");

    stop(&cluster, node.index).await?;
    ensure!(node.remove_state()? == 1);
    start_and_settle(&cluster, node.index).await?;
    check_value(&cluster, "colour", CANARY).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_kek_is_erased_from_the_environment() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("variable").nodes(1).encrypted().traceable().prepare().await?;
    let node = &cluster.nodes()[0];
    let (kek, control) = ("1f".repeat(32), "2e".repeat(32));
    replace_flags(&node.process, &["--kek="], vec!["--kek=env:THE_KEK".into()]);
    let variables = [("THE_KEK".into(), kek.clone().into()), ("NOT_A_KEK".into(), control.clone().into())];
    node.process.change(|config| config.environment.extend(variables));
    start_and_settle(&cluster, node.index).await?;
    encrypt(&cluster).await?;
    let process = node.process.id().context("the node has ended")?;
    let environment = std::fs::read_to_string(format!("/proc/{process}/environ"))?;
    ensure!(environment.contains(&control) && !environment.contains(&kek));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_node_with_keys_uses_a_new_epoch_at_each_startup() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("epochs").nodes(1).encrypted().start().await?;
    let (index, node) = (cluster.node_indexes()[0], &cluster.nodes()[0]);
    let directory = DataDirectory::of(node);
    put(&cluster, "clear", "as before").await?;
    stop(&cluster, index).await?;
    directory.add_keys(&cluster.kek_file()).await?;
    ensure!(directory.epochs()? == [0, 0]);
    start_and_settle(&cluster, index).await?;
    for start in 1..4 {
        put(&cluster, &format!("encrypted-{start}"), CANARY).await?;
        ensure!(directory.epochs()? == [start, start], "{:?} in start {start}", directory.epochs()?);
        let sidecar = directory.sidecar()?;
        ensure!(sidecar.keys.values().all(|key| key.token == sidecar.load.token()));
        restart(&cluster, node.index).await?;
        for before in 1..=start {
            check_value(&cluster, &format!("encrypted-{before}"), CANARY).await?;
        }
        check_value(&cluster, "clear", "as before").await?;
    }
    check_encrypted(&node.data_dir.join("groups/1/state"), CANARY, "as before")?;
    cluster.finish().await
}
