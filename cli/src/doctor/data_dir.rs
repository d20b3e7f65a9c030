//! Examines the data directory of a stopped node, with the checks that the server runs at startup.

use std::path::Path;

use elastickv_crypto::WrapContext;
use elastickv_kek::{Kek, KekError};
use elastickv_keyring::{KeyringError, Remedy, Sidecar};
use elastickv_offline::{
    DataDirReport, KeyTableSource, LocalKeyState, LocalKeyStateError, OldCopy, StoreProblem,
};
use elastickv_sys::files::DiskSpace;
use tokio::time::Instant;

use super::cluster::finished;
use super::reports::{DoctorReport, Examination, Finding, Severity, replaced_store};
use crate::args::KekArgs;
use crate::client::Session;
use crate::cluster::reports::only_copy_text;
use crate::error::{CliError, Code};
use crate::output::amounts::bytes_text;
use crate::runner::CommandResult;
use crate::runner::offline::{UNWRAP_TIMEOUT, lock_data_dir, open_kek, unlock_files, with_progress};

/// Warn below this amount of free space. It is twice the default of `--storage-reserve`.
const LOW_DISK_SPACE: u64 = 512 << 20;

pub(crate) async fn run(
    session: &Session,
    dir: &Path,
    keks: &KekArgs,
    cli: &str,
) -> CommandResult<DoctorReport> {
    let kek = open_kek(keks)?;
    let mut examination = Examination::default();
    let shown = dir.display().to_string();
    let mut locked = lock_data_dir(session, dir)?;
    let unlocked = unlock_files(&mut locked, kek.as_ref()).await;
    let is_readable = locked.unreadable().is_none();
    let node = locked.identity().node.to_string();
    let reading = "reading the state of the node";
    let (examined, _locked) = with_progress(session, reading, move |_| (locked.examine(), locked)).await?;
    let what = "store and log";
    match unlocked {
        _ if is_readable => {
            let control = check_store_and_log(&node, &examined).into_iter();
            examination.examined(
                what,
                control.chain(data_groups(&node, &examined)).chain(damaged_files(&node, &examined)),
            );
        }
        _ if kek.is_none() => examination.not_examined(what, "they are encrypted; use --kek URI"),
        Ok(()) => examination.not_examined(what, "they are encrypted, and the node has lost its keys"),
        Err(error) => examination.not_examined(what, format!("they are encrypted: {error}")),
    }
    match &examined.old_copies {
        Ok(copies) => {
            examination.examined("old logs and stores", copies.iter().map(|copy| old_copy(&node, copy)))
        }
        Err(error) => examination.not_examined("old logs and stores", error.to_string()),
    }
    examination.examined("the sidecar", sidecar(&node, dir, &examined));
    let what = "whether sidecar, store and log are from the same time";
    match &examined.start {
        Some(Ok(())) if !is_readable => examination.not_examined(what, "the store is encrypted"),
        Some(start) => {
            examination.examined(what, start.as_ref().err().map(|error| start_refusal(&node, dir, error)))
        }
        None => examination.not_examined(what, "one of them cannot be read"),
    }
    match &examined.space {
        Ok(space) => examination.examined("free disk space", low_disk_space(&node, *space)),
        Err(error) => examination.not_examined("free disk space", error.to_string()),
    }
    let known = examined.sidecar.as_ref().ok().and_then(Option::as_ref);
    match (kek, known) {
        (Some(kek), Some(known)) => {
            session.progress().say("testing the KEK");
            examination.examined("the KEK", check_kek(&kek, known.sidecar()).await);
        }
        (None, Some(_)) => examination.not_named("the KEK", "use --kek URI"),
        (_, None) => examination.not_named("the KEK", "there is no sidecar with DEKs"),
    }
    let subject = format!("{node} at {shown}");
    Ok(finished(session, examination.report(&subject, session.unix_ms(), cli)))
}

fn check_store_and_log(node: &str, examined: &DataDirReport) -> Option<Finding> {
    let (code, text) = match &examined.own {
        Ok(LocalKeyState { contradiction: Some(contradiction), .. }) => {
            (Code::DataDirRolledBack, format!("{node} cannot start: {contradiction}"))
        }
        Ok(own) => return store_finding(node, own.store_problem.as_ref()?),
        Err(error) if !error.is_damage() => (Code::LocalFile, error.to_string()),
        Err(LocalKeyStateError::Log(error)) => {
            (Code::LogUnfit, format!("the log of {node} cannot be read: {error}"))
        }
        Err(error) => (Code::StoreUnfit, format!("the store of {node} cannot be read: {error}")),
    };
    Some(Finding::new(code, node, text))
}

fn data_groups(node: &str, examined: &DataDirReport) -> Vec<Finding> {
    let problems = examined.own.iter().flat_map(|own| &own.data_group_problems);
    let finding = |(group, problem)| {
        Finding::new(
            Code::StoreUnfit,
            node,
            format!("the store of group {group} on {node} cannot be read: {problem}"),
        )
    };
    problems.map(finding).collect()
}

fn damaged_files(node: &str, examined: &DataDirReport) -> impl Iterator<Item = Finding> {
    let files = examined.own.iter().flat_map(|own| &own.damaged_files);
    files.map(move |file| Finding::new(Code::FilesDamaged, node, format!("{} is damaged", file.display())))
}

fn old_copy(node: &str, OldCopy { group, path, may_be_only_copy }: &OldCopy) -> Finding {
    let path = path.display().to_string();
    if *may_be_only_copy {
        let text = format!("{node} {}", only_copy_text(group.get(), &path));
        Finding::new(Code::OnlyCopyKept, node, text)
            .with_try("delete nothing; repair the disk, and start the node")
    } else {
        replaced_store(node, &path)
    }
}

fn store_finding(node: &str, problem: &StoreProblem) -> Option<Finding> {
    let finding = |text: String| Finding::new(Code::StoreUnfit, node, text);
    match problem {
        // A store without keys is not a problem.
        StoreProblem::NoKeys | StoreProblem::Encrypted => None,
        StoreProblem::Missing { .. } | StoreProblem::Unopenable(_) => {
            Some(finding(format!("the store of {node} cannot be opened: {problem}")))
        }
        StoreProblem::Unreadable(_) => {
            let cause = "its store contains data that elastickv has not written";
            let finding = finding(format!("{node} cannot start: {cause}: {problem}"));
            Some(finding.with_try(Code::DataDirRolledBack.entry().hint).with_severity(Severity::Fault))
        }
    }
}

fn resync(dir: &Path) -> String {
    format!("{{cli}} encryption resync-sidecar --data-dir {}", dir.display())
}

fn start_refusal(node: &str, dir: &Path, error: &KeyringError) -> Finding {
    let text = format!("{node} cannot start: {error}");
    let finding = |code| Finding::new(code, node, text).with_severity(Severity::Fault);
    match error.remedy() {
        Remedy::Resync => finding(CliError::from(error).code()).with_try(resync(dir)),
        Remedy::Rotate => finding(Code::EpochNearlyExhausted),
        _ => finding(CliError::from(error).code()),
    }
}

fn sidecar(node: &str, dir: &Path, examined: &DataDirReport) -> Vec<Finding> {
    let resync = resync(dir);
    let problem = match (&examined.sidecar, &examined.own) {
        (Err(error), _) => Some(unreadable_sidecar(node, error, &resync)),
        (Ok(None), Ok(own)) if own.key_table().is_some() => {
            let text = format!("{node} cannot start: it has DEKs, but no sidecar");
            Some(Finding::new(Code::SidecarMissing, node, text).with_try(&resync))
        }
        (Ok(Some(recorded)), Ok(own)) => {
            stale_sidecar(node, recorded.sidecar(), own).map(|finding| finding.with_try(&resync))
        }
        (Ok(_), _) => None,
    };
    let text = format!("{} old sidecars of {node} are kept", examined.asides.len());
    let set_aside = (!examined.asides.is_empty()).then(|| Finding::new(Code::SetAside, node, text));
    problem.into_iter().chain(set_aside).collect()
}

fn unreadable_sidecar(node: &str, error: &KeyringError, resync: &str) -> Finding {
    let error = CliError::from(error);
    let finding = Finding::new(error.code(), node, format!("sidecar of {node}: {}", error.message()));
    match error.code() {
        // Do not suggest `resync-sidecar`: that command reads the old file, so it would fail too.
        Code::OtherBuild => finding
            .with_means(format!("{node} cannot start with this build"))
            .with_try(format!("start {node} with the release that wrote the file, or a newer one")),
        _ => finding.with_means(format!("{node} cannot start with this sidecar")).with_try(resync),
    }
}

/// Reports a sidecar that is older than the store. An outdated sidecar prevents the node from starting.
fn stale_sidecar(node: &str, sidecar: &Sidecar, own: &LocalKeyState) -> Option<Finding> {
    let (replicated, KeyTableSource::Store | KeyTableSource::Hints) = own.key_table()? else { return None };
    let (sidecar_index, store_index) = (sidecar.applied, replicated.table.index);
    let text = format!(
        "{node} cannot start: its sidecar is from index {sidecar_index}, but its store from index {store_index}"
    );
    let finding = || Finding::new(Code::SidecarBehind, node, text).with_severity(Severity::Fault);
    (sidecar_index < store_index).then(finding)
}

fn low_disk_space(node: &str, DiskSpace { free, .. }: DiskSpace) -> Option<Finding> {
    let text = format!("{node} has {} of free disk space", bytes_text(free));
    (free < LOW_DISK_SPACE)
        .then(|| Finding::new(Code::DiskLow, node, text).with_try("make space on that file system"))
}

/// Checks whether the KEK unwraps every DEK.
async fn check_kek(kek: &Kek, sidecar: &Sidecar) -> Vec<Finding> {
    let mut found = Vec::new();
    for (&key, entry) in &sidecar.keys {
        let context = WrapContext { cluster: sidecar.cluster, key, purpose: entry.purpose };
        let opened =
            kek.unwrap(context, &entry.wrapped, entry.commitment, Instant::now() + UNWRAP_TIMEOUT).await;
        if let Err(error) = opened {
            let code = match error {
                KekError::Mismatch { .. } => Code::KekMismatch,
                _ if error.is_transient() => Code::KekUnavailable,
                _ => Code::KekUnusable,
            };
            let text = format!("the KEK does not unwrap {} DEK {key}: {error}", entry.purpose);
            found.push(Finding::new(code, format!("key {key}"), text));
        }
    }
    found
}
