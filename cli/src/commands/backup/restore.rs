//! Commands that read a backup: `backup restore`, `verify` and `needs-keys`.

use std::num::NonZeroU64;
use std::path::Path;

use elastickv_kek::KekError;
use elastickv_offline::backup::{Backup, EmptyDir, RekeyError, RestoredNode, VerifiedBackup};
use elastickv_sys::files::SystemFiles;
use elastickv_sys::random::SystemRandom;
use elastickv_types::ClusterId;

use crate::args::KekArgs;
use crate::args::backup::{NeedsKeysArgs, RestoreArgs, VerifyArgs};
use crate::client::Session;
use crate::commands::CommandResult;
use crate::commands::offline::{open_kek, rate_limiter, with_progress};
use crate::error::{CliError, Code};
use crate::model::{BackupKeysReport, BackupProof, BackupReport, CommandOutput, RestoreReport};

pub async fn run(session: &Session, args: &RestoreArgs) -> CommandResult<RestoreReport> {
    let kek = open_kek(&args.keks)?;
    // Check the target before reading the backup, which may take an hour.
    let empty = EmptyDir::open(SystemFiles::shared(), &args.data_dir)?;
    let verified = read_and_verify(session, &args.dir, args.rate).await?;
    if verified.has_keys() && kek.is_none() {
        let text = "the backup contains DEKs, but no KEK was given";
        return Err(CliError::new(Code::Usage, text).hint("add the KEK: --kek file:/path, or a KMS URI"));
    }
    let random = SystemRandom::shared();
    let cluster = ClusterId::from_random(random.bytes16());
    session.progress().say("wrapping the DEKs for the new cluster");
    let rekeyed = verified.rekey(kek.as_ref(), cluster, &*random).await;
    let rekeyed = rekeyed.map_err(|error| rekey_error(error, &args.dir, &args.keks))?;
    let node = RestoredNode {
        name: args.node_name.clone(),
        address: args.address.clone(),
        cluster: args.cluster_name.clone(),
        unix_ms: session.unix_ms(),
    };
    let (new, source, limit) = (node.clone(), verified.backup.manifest.cluster_id, rate_limiter(args.rate));
    let restored = with_progress(session, "copying", move |progress| {
        empty.restore(&verified, rekeyed, &new, &random, limit, progress)
    })
    .await??;
    session.learn_cluster(restored.cluster.to_string());
    let report = RestoreReport::of(&args.data_dir, &node, source, &restored, args.keks.uri().as_ref());
    Ok(CommandOutput::changed(report, true))
}

pub async fn verify(session: &Session, args: &VerifyArgs) -> CommandResult<BackupReport> {
    let kek = open_kek(&args.keks)?;
    let verified = read_and_verify(session, &args.dir, args.rate).await?;
    let proof = match &kek {
        Some(kek) => {
            session.progress().say("unwrapping the DEKs");
            let proof = verified.prove_kek(kek).await;
            let proof = proof.map_err(|error| rekey_error(error, &args.dir, &args.keks))?;
            let mut current = args.keks.clone();
            let has_previous = current.kek_previous.take().is_some();
            let needs_previous_kek = match open_kek(&current)?.filter(|_| has_previous) {
                Some(current) => verified.prove_kek(&current).await.is_err(),
                None => false,
            };
            Some(BackupProof {
                keys_unwrapped: proof.keys,
                values_decrypted: proof.values,
                needs_previous_kek,
            })
        }
        None => None,
    };
    Ok(CommandOutput::read(BackupReport::of(&args.dir, &verified.backup.manifest, proof)))
}

pub async fn needs_keys(session: &Session, args: &NeedsKeysArgs) -> CommandResult<BackupKeysReport> {
    let verified = read_and_verify(session, &args.dir, None).await?;
    Ok(CommandOutput::read(BackupKeysReport::of(&args.dir, &verified)))
}

async fn read_and_verify(
    session: &Session,
    dir: &Path,
    rate: Option<NonZeroU64>,
) -> Result<VerifiedBackup, CliError> {
    let backup = Backup::open(SystemFiles::shared(), dir)?;
    session.learn_cluster(backup.manifest.cluster_id.to_string());
    let limit = rate_limiter(rate);
    Ok(with_progress(session, "verifying", move |progress| backup.verify(limit, progress)).await??)
}

fn rekey_error(error: RekeyError, dir: &Path, keks: &KekArgs) -> CliError {
    match error {
        RekeyError::Kek(KekError::Mismatch { key, purpose }) => {
            let (dir, kek) = (dir.display(), keks.uri().unwrap_or_default());
            let failure = match &keks.kek_previous {
                Some(previous) => format!("neither {kek} nor {previous} unwraps"),
                None => format!("{kek} does not unwrap"),
            };
            CliError::new(Code::KekMismatch, format!("{failure} {purpose} DEK {key} of {dir}"))
                .hint(format!("{{cli}} backup needs-keys {dir}   # shows the KEK that wrapped it"))
        }
        other => other.into(),
    }
}
