//! gRPC messages and services, generated from the `.proto` files.
//!
//! The services for older clients have no protobuf package, and are at the root of this crate. The newer services are
//! in [`v1`]. No message derives `Debug`, because messages can contain user data.

#![allow(clippy::all, missing_debug_implementations, reason = "generated")]

tonic::include_proto!("_");

mod codec;

pub use rotate_dek_request::Purpose as DekPurpose;

pub mod v1 {
    tonic::include_proto!("elastickv.v1");
}

/// The generated code at the crate root refers to `v1` messages as `elastickv::v1`.
mod elastickv {
    pub use crate::v1;
}

/// A call whose path has this prefix is a preview. A server that does not know previews sees an unknown RPC.
pub const PREVIEW_PREFIX: &str = "/preview";
/// The response to a preview has this header for each condition that only the real call can check.
pub const UNCHECKED_HEADER: &str = "x-elastickv-unchecked";
/// The position of the change that `Settings.PreviewChanges` has refused.
pub const CHANGE_HEADER: &str = "x-elastickv-change";

/// All file descriptors, for server reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
