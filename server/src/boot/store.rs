//! Opens the store of a group. A store that cannot be opened is renamed, and a new store is built from the last
//! snapshot and the log. The snapshot and the log together contain everything that was acknowledged.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_engine::{EngineError, LsmEngine, LsmOptions, SharedEngine};
use elastickv_sys::files::SharedFiles;

use super::{BootContext, checks, refusal};
use crate::disk_space;
use crate::exit::StopReason;

pub fn open(context: &BootContext<'_>, group_dir: &Path) -> Result<SharedEngine, StopReason> {
    let BootContext { config, files, clock, random, .. } = *context;
    checks::probe_file_system(files, &config.data_dir)?;
    files.create_dir_all(group_dir).map_err(|error| refusal::data_dir(&config.data_dir, &error))?;
    let dir = elastickv_datadir::state_dir(group_dir);
    let first_flush_early = random.u64() % LsmOptions::default().memtable_bytes;
    let options = config.testing.store_options(LsmOptions {
        first_flush_early,
        reserve_bytes: disk_space::store_reserve(config.storage_reserve),
        files: files.clone(),
        clock: clock.clone(),
        ..LsmOptions::default()
    });
    let opened = match LsmEngine::open(&dir, options.clone()) {
        Err(EngineError::Unopenable { reason, .. }) => {
            let aside =
                set_aside(files, group_dir, &dir).map_err(|error| refusal::cannot_set_aside(&dir, &error))?;
            tracing::error!(
                store = %dir.display(), aside = %aside.display(), reason,
                "cannot open the store; it was set aside and is rebuilt from the last snapshot and the log"
            );
            LsmEngine::open(&dir, options)
        }
        other => other,
    };
    opened.map(|engine| Arc::new(engine) as SharedEngine).map_err(|error| refusal::store(&dir, &error))
}

fn set_aside(files: &SharedFiles, group_dir: &Path, dir: &Path) -> std::io::Result<PathBuf> {
    let existing = files.list(group_dir)?;
    let unused = (1..).map(|n| format!("state.aside-{n}")).find(|name| !existing.contains(name));
    let aside = group_dir.join(unused.unwrap_or_default());
    files.rename(dir, &aside)?;
    files.sync_dir(group_dir)?;
    Ok(aside)
}
