//! Streams and their consumer groups.
//!
//! ```text
//! metadata  last id ‖ highest deleted id ‖ entries added u64
//! tree 0    id                                 →  sized(field) ‖ sized(value) ‖ ...
//! tree 1    group                              →  last delivered id ‖ entries read u64
//! tree 2    sized(group) ‖ consumer            →  seen at u64 ‖ active at u64
//! tree 3    sized(group) ‖ 0 ‖ id              →  delivered at u64 ‖ deliveries u64 ‖ consumer
//!           sized(group) ‖ 1 ‖ sized(consumer) ‖ id  →  nothing
//!
//! id        milliseconds u64 ‖ sequence u64
//! sized(x)  length u32 ‖ x
//! ```
//!
//! Numbers are big-endian. If "entries read" or "active at" is unknown, all its bits are set.

mod content;
mod entries;
mod group;
mod group_commands;
mod id;
mod info;
mod lag;
mod pending;
mod read;
mod stream;
mod trim;

pub(super) use content::{GroupContent, StreamContent};
pub(super) use group::{Consumer, GroupPosition, PendingEntry};
pub(super) use id::StreamId;
pub(super) use stream::{StreamEntry, StreamState};

use crate::context::{Command, KeyPositions, Scheduling, list_subcommands};

/// Redis stores a stream in nodes of this many entries. Clients notice the nodes in `XINFO` and in `DUMP`.
pub(super) const NODE_ENTRIES: u64 = 100;

pub const COMMANDS: &[Command] = &[
    Command::write("xadd", -5, entries::xadd, "Append an entry to a stream"),
    Command::write("xtrim", -4, entries::xtrim, "Remove the oldest entries of a stream"),
    Command::write("xdel", -3, entries::xdel, "Remove entries from a stream by id"),
    Command::write("xsetid", -3, entries::xsetid, "Set the last id and the counters of a stream"),
    Command::read("xlen", 2, entries::xlen, "Count the entries of a stream"),
    Command::read("xrange", -4, entries::xrange, "Get the entries between two ids, oldest first"),
    Command::read("xrevrange", -4, entries::xrevrange, "Get the entries between two ids, newest first"),
    Command::read("xread", -4, read::xread, "Get the entries after an id, or wait for them")
        .key_positions(KeyPositions::Streams)
        .scheduled(Scheduling::Blocking),
    Command::write(
        "xreadgroup",
        -7,
        read::xreadgroup,
        "Deliver entries to a consumer of a group, or wait for them",
    )
    .key_positions(KeyPositions::Streams)
    .scheduled(Scheduling::Blocking),
    Command::write("xack", -4, pending::xack, "Mark pending entries as processed"),
    Command::read("xpending", -3, pending::xpending, "Show the delivered entries that are not acknowledged"),
    Command::write("xclaim", -6, pending::xclaim, "Assign pending entries to a consumer by id"),
    Command::write(
        "xautoclaim",
        -6,
        pending::xautoclaim,
        "Find idle pending entries and assign them to a consumer",
    ),
    Command::write("xgroup|create", -5, group_commands::create, "Add a consumer group to a stream")
        .keys(2, 2, 1),
    Command::write("xgroup|setid", -5, group_commands::set_id, "Move the read position of a group")
        .keys(2, 2, 1),
    Command::write("xgroup|destroy", 4, group_commands::destroy, "Remove a group from a stream")
        .keys(2, 2, 1),
    Command::write("xgroup|createconsumer", 5, group_commands::create_consumer, "Add a consumer to a group")
        .keys(2, 2, 1),
    Command::write(
        "xgroup|delconsumer",
        5,
        group_commands::delete_consumer,
        "Remove a consumer from a group",
    )
    .keys(2, 2, 1),
    Command::read("xgroup|help", 2, list_subcommands, "List the subcommands of XGROUP").no_keys(),
    Command::read("xinfo|stream", -3, info::stream, "Describe a stream").keys(2, 2, 1),
    Command::read("xinfo|groups", 3, info::groups, "Describe the groups of a stream").keys(2, 2, 1),
    Command::read("xinfo|consumers", 4, info::consumers, "Describe the consumers of a group").keys(2, 2, 1),
    Command::read("xinfo|help", 2, list_subcommands, "List the subcommands of XINFO").no_keys(),
];
