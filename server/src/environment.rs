//! Everything outside of a node's own code: its disk, clock, randomness and network. A simulation replaces them.

use std::fmt::Debug;
use std::sync::Arc;

use elastickv_repository::{BackupError, Location, Repository};
use elastickv_sys::clock::SharedClock;
use elastickv_sys::files::SharedFiles;
use elastickv_sys::random::SharedRandom;
use elastickv_tls::NodeDialer;
use elastickv_types::PeerAddress;

use crate::net::{self, Channel};

#[derive(Clone, Debug)]
pub struct Environment {
    pub files: SharedFiles,
    pub clock: SharedClock,
    pub random: SharedRandom,
    pub machine: Arc<dyn Machine>,
}

/// The parts of the environment that libraries implement.
pub trait Machine: Debug + Send + Sync {
    /// The channel connects on first use, and reconnects after a failure.
    fn connect(&self, address: &PeerAddress, dialer: Option<NodeDialer>) -> Result<Channel, String>;
    fn open_backups(&self, location: &Location) -> Result<Repository, BackupError>;
}

#[derive(Debug)]
pub struct RealMachine;

impl Machine for RealMachine {
    fn open_backups(&self, location: &Location) -> Result<Repository, BackupError> {
        Repository::open(location)
    }

    fn connect(&self, address: &PeerAddress, dialer: Option<NodeDialer>) -> Result<Channel, String> {
        net::channel(address, dialer)
    }
}
