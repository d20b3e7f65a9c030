//! Commands that change the encryption of a group's log. Each group checks them against its own state.

use elastickv_types::LogId;
use serde::{Deserialize, Serialize};

use super::{CommandOrigin, KeyIdSet};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupCommand {
    pub origin: CommandOrigin,
    pub change: GroupChange,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GroupChange {
    /// The cutover marker: all later entries of this group are encrypted. `membership` identifies the expected
    /// membership of this group.
    EnableRaft { membership: LogId },
    /// From now on, the group rejects entries that are encrypted with one of these keys.
    RaiseFloor { keys: KeyIdSet },
}
