//! What this crate needs to know about the program that runs it.

use std::fmt::Debug;

use elastickv_types::ClusterId;

/// The state of this node.
pub trait HostNode: Debug + Send + Sync {
    /// `None` until the node has created or joined a cluster.
    fn cluster_name(&self) -> Option<String>;
    fn cluster_id(&self) -> Option<ClusterId>;
    fn is_stopping(&self) -> bool;
    /// The free bytes of the disk above its reserve.
    fn disk_room(&self) -> u64;
}
