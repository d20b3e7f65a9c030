//! Tests of the operations on a simulated cluster, which uses the real state machine.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a wrong assumption fails the test")]

mod data_groups;
pub mod facts;
mod gates;
mod goals;
mod interrupted;
mod operating;
mod registering;
mod retiring;
mod rotating;
mod sim;

use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{
    ClusterVersion, EncryptionStage, KeyState, OperationKind, OperationRecord, Rejection, SupportedVersions,
};
use elastickv_types::*;

use self::sim::*;
use crate::*;
