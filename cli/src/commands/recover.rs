//! `recover`

use std::path::PathBuf;

use elastickv_kek::KekError;
use elastickv_offline::backup::{EmptyDir, RekeyError, RestoredNode};
use elastickv_offline::{RecoverError, Survivor};
use elastickv_sys::files::SystemFiles;
use elastickv_sys::random::SystemRandom;

use super::CommandResult;
use super::confirm::{IrreversibleStep, confirm};
use super::offline::{lock_data_dir, open_kek, with_progress};
use crate::args::RecoverArgs;
use crate::client::Session;
use crate::error::{CliError, Code};
use crate::model::{CommandOutput, RecoverReport, RestoreReport, utc};
use crate::ui::Ui;

pub async fn run(session: &Session, ui: &Ui, args: &RecoverArgs) -> CommandResult<RecoverReport> {
    let kek = open_kek(&args.keks)?;
    let survivors = read_survivors(session, args).await?;
    let plan = RecoverReport::of(&survivors);
    let Some(data_dir) = args.data_dir.as_ref().filter(|_| !args.dry_run) else {
        return Ok(CommandOutput::read(plan));
    };
    let best =
        survivors.into_iter().next().ok_or_else(|| CliError::new(Code::Usage, "no directory given"))?;
    if best.has_keys && kek.is_none() {
        let text = format!("cluster {} has DEKs, but no KEK was given", plan.cluster_name);
        return Err(
            CliError::new(Code::Usage, text).hint("add the KEK of its nodes: --kek file:/path, or a KMS URI")
        );
    }
    let canonical = |path: &PathBuf| std::fs::canonicalize(path).ok();
    if args.survivors.iter().filter_map(canonical).any(|dir| Some(dir) == canonical(data_dir)) {
        let text = format!("{} is the directory of a member to recover", data_dir.display());
        return Err(CliError::new(Code::DirectoryNotEmpty, text).hint("use a new directory for --data-dir"));
    }
    let (cluster_name, expected) = (&plan.cluster_name, args.expect_cluster.as_deref());
    if let Some(expected) = expected.filter(|expected| expected != cluster_name) {
        let text = format!("the directories belong to cluster {cluster_name}, not to {expected}");
        return Err(CliError::new(Code::ClusterMismatch, text).hint("check the directories"));
    }
    let consequences = plan.consequences();
    let step = IrreversibleStep { consequences, cluster_name, yes: args.yes, expected, command: None };
    confirm(session, ui, &step).await?;
    let (node, lost) = (new_node(session, args, &best)?, best.dir.cluster());
    let target = EmptyDir::open(SystemFiles::shared(), data_dir)?;
    let (new, now) = (node.clone(), utc(session.unix_ms()));
    let restored = with_progress(session, "recovering", move |progress| {
        best.recover(target, &new, kek.as_ref(), now, &SystemRandom::shared(), progress)
    })
    .await??;
    session.learn_cluster(restored.cluster.to_string());
    let recovered = RestoreReport::of(data_dir, &node, lost, &restored, args.keks.uri().as_ref());
    Ok(CommandOutput::changed(RecoverReport { recovered: Some(recovered), ..plan }, true))
}

/// Reads the data directories of the surviving members. The member with the newest log comes first.
async fn read_survivors(session: &Session, args: &RecoverArgs) -> Result<Vec<Survivor>, CliError> {
    let mut survivors: Vec<Survivor> = Vec::new();
    for dir in &args.survivors {
        let locked = lock_data_dir(session, dir)?;
        let activity = format!("reading {}", dir.display());
        let survivor = with_progress(session, &activity, |_| Survivor::read(locked)).await??;
        if let Some(first) = survivors.first().filter(|first| first.dir.cluster() != survivor.dir.cluster()) {
            let (one, other) = (first.dir.path().display(), dir.display());
            let text = format!("{one} and {other} belong to different clusters");
            let hint = "use directories of a single cluster; identity.json names the cluster";
            return Err(CliError::new(Code::ClusterMismatch, text).hint(hint));
        }
        survivors.push(survivor);
    }
    survivors.sort_by_key(|survivor| std::cmp::Reverse(survivor.last));
    Ok(survivors)
}

/// By default, the new node keeps the name and address of the recovered member.
fn new_node(session: &Session, args: &RecoverArgs, survivor: &Survivor) -> Result<RestoredNode, CliError> {
    let identity = survivor.dir.identity();
    let own_address = survivor.membership.by_name(&identity.node).map(|member| member.address.clone());
    let address = args.address.clone().or(own_address).ok_or_else(|| {
        let text = format!("the address of {} is unknown", identity.node);
        CliError::new(Code::Usage, text)
            .hint("add the address at which other nodes can reach the new one: --address HOST:PORT")
    })?;
    Ok(RestoredNode {
        name: args.node_name.clone().unwrap_or_else(|| identity.node.clone()),
        address,
        cluster: args.cluster_name.clone().unwrap_or_else(|| survivor.dir.cluster_name().clone()),
        unix_ms: session.unix_ms(),
    })
}

impl From<RecoverError> for CliError {
    fn from(error: RecoverError) -> Self {
        let text = error.to_string();
        let unreadable = |hint: &str| CliError::new(Code::OwnStateUnreadable, text.as_str()).hint(hint);
        match error {
            RecoverError::Store { .. } => unreadable(
                "start this node once, stop it even if it does not become ready, and run this again",
            ),
            RecoverError::LocalKeyState(found) if !found.is_damage() => CliError::new(Code::LocalFile, text),
            RecoverError::LocalKeyState(_) | RecoverError::Open(_) | RecoverError::Replay(_) => {
                unreadable("leave this directory out and recover another member, or restore a backup")
            }
            RecoverError::SidecarMissing { .. } => unreadable(
                "recreate it, then run this again: elastickv-admin encryption resync-sidecar --data-dir DIR",
            ),
            RecoverError::NotRegistered | RecoverError::LaterStart(_) => {
                unreadable("recover another member, or restore a backup")
            }
            RecoverError::Distributed => CliError::new(Code::DataDistributed, text),
            RecoverError::Keyring(error) => CliError::from(&error),
            RecoverError::Rekey(RekeyError::Kek(KekError::Mismatch { .. })) => {
                CliError::new(Code::KekMismatch, text).hint("use the KEK that the nodes were started with")
            }
            RecoverError::Rekey(error) => error.into(),
        }
    }
}
