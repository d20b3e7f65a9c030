//! The commands on data. Each submodule implements one family of commands.

mod bitmaps;
pub mod dump;
mod geo;
mod hashes;
mod hyperloglog;
mod keys;
mod lists;
mod sampling;
mod scan;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;
mod time_format;

use crate::context::Command;

/// The families of commands. The names are the groups of `COMMAND DOCS`.
pub const FAMILIES: &[(&str, &[Command])] = &[
    ("string", strings::COMMANDS),
    ("bitmap", bitmaps::COMMANDS),
    ("hyperloglog", hyperloglog::COMMANDS),
    ("generic", keys::COMMANDS),
    ("generic", dump::COMMANDS),
    ("generic", sort::COMMANDS),
    ("hash", hashes::COMMANDS),
    ("list", lists::COMMANDS),
    ("set", sets::COMMANDS),
    ("sorted-set", sorted_sets::COMMANDS),
    ("geo", geo::COMMANDS),
    ("stream", streams::COMMANDS),
];
