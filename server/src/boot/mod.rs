//! Starts a node: runs the checks, opens the data directory, and creates or joins a cluster.

mod assemble;
mod bootstrap;
mod checks;
mod config_check;
mod consistency;
mod keys;
mod startup;
mod unlock;

use std::sync::Arc;

use elastickv_sys::files::SharedFiles;
use elastickv_sys::random::SharedRandom;

use crate::config::Config;
use crate::hosting::GroupOpener;
use crate::identity::LocalIdentity;
use crate::keys::KekSettings;
use crate::peers::Peers;

pub(crate) use assemble::{assemble, lock_data_dir};
pub(crate) use bootstrap::create_or_join_cluster;
pub use config_check::check_files;
pub use startup::{LOCKED, StartInfo, StartingNode, Startup};

/// The parts of a node that exist before its Raft group is opened.
#[derive(Debug)]
pub struct BootContext<'a> {
    config: &'a Config,
    files: &'a SharedFiles,
    random: &'a SharedRandom,
    peers: &'a Arc<Peers>,
    opener: &'a GroupOpener,
    identity: &'a Arc<LocalIdentity>,
    keks: Option<&'a Arc<KekSettings>>,
    startup: &'a Startup,
}
