//! Clusters with many ranges in several Raft groups.

mod adapters;
mod bank;
mod capacity;
mod catalog;
mod clients;
mod clocks;
mod encryption;
mod histories;
mod hosting;
mod moves;
mod old_copies;
mod requests;
