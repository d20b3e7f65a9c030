//! Tests of `elastickv-admin` that need no cluster.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::indexing_slicing, reason = "a test")]

mod backup_layouts;
mod command_line;
mod contexts;
mod encryption_commands;
mod encryption_layouts;
mod encryption_samples;
mod fake;
mod generated;
mod golden_files;
mod layouts;
mod program;
mod range_layouts;
mod samples;
mod source_tree;
mod vocabulary;
