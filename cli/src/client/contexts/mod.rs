//! Contexts: saved connection settings of clusters.
//!
//! A context stores endpoints, paths of credentials and the expected cluster id. It can also require a confirmation for
//! every change. [`document`] defines the file format, and [`store`] reads and writes the file. [`settings`] merges a
//! context with the command line and the environment.

mod document;
mod members;
mod settings;
mod similar;
mod store;

pub use document::{ContextDocument, ContextEntry};
pub use members::{KnownCluster, MembersFile, is_loopback};
pub use settings::{ContextSettings, Environment, Setting, SettingSource, unknown as unknown_context};
pub use similar::did_you_mean;
pub use store::ContextStore;
