//! Encryption: cutovers, key changes, rewrites, preflight checks, and starts that must be refused.

mod admin;
mod all_steps;
mod bad_requests;
pub mod common;
mod compression;
mod data_directory;
mod disks;
mod enabling;
mod failpoints;
mod gates;
mod interrupted;
mod joining;
mod kek_outage;
mod kms;
mod leader_changes;
mod new_members;
mod nonces;
mod operator;
mod registration;
mod rejected_starts;
mod required;
mod retire;
mod rewrite;
mod runbooks;
mod shell_completion;
mod starts;
mod upkeep;
