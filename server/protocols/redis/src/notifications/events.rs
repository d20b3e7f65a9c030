//! Derives the events of a command from its name, and from the keys that it has changed.

use bytes::Bytes;

use super::EventFlags;
use crate::pubsub::PublishedMessage;
use crate::storage::KeyChange;

/// The letter of its class, and its name.
type Event = (u8, &'static str);

pub fn events_of(
    command: &'static str,
    words: &[Bytes],
    changes: &[KeyChange],
    flags: EventFlags,
) -> Vec<PublishedMessage> {
    let mut messages = Vec::new();
    for (index, change) in
        changes.iter().enumerate().filter(|_| command != "swapdb" && !command.starts_with("flush"))
    {
        let KeyChange { database, name, before, after } = change;
        let is_at = |position| words.get(position) == Some(name);
        let (is_source, is_target) =
            if command == "move" { (index == 0, index > 0) } else { (is_at(1), is_at(2)) };
        let mut events = Vec::from_iter((before.is_none() && after.is_some()).then_some((b'n', "new")));
        if after.is_some() {
            events.extend(addition(command, words, is_target));
        }
        events.extend(removal(command, words, is_source));
        let changes_expiry = command.starts_with("set") || matches!(command, "psetex" | "getex");
        match (before, after) {
            (Some(_), None) if !matches!(command, "rename" | "renamenx" | "move") => {
                events.push((b'g', "del"))
            }
            (_, Some(Some(_))) if changes_expiry && before != after => events.push((b'g', "expire")),
            (Some(Some(_)), Some(None)) if command == "getex" => events.push((b'g', "persist")),
            _ => {}
        }
        messages.extend(events.into_iter().flat_map(|event| flags.messages(*database, name, event)));
    }
    messages
}

fn is_word(word: Option<&Bytes>, expected: &str) -> bool {
    word.is_some_and(|word| word.eq_ignore_ascii_case(expected.as_bytes()))
}

/// The event for a key that exists after the command.
fn addition(command: &'static str, words: &[Bytes], is_target: bool) -> Option<Event> {
    Some(match command {
        "set" | "setex" | "psetex" | "setnx" | "getset" | "mset" | "msetnx" | "bitop" => (b'$', "set"),
        "incr" | "decr" | "incrby" | "decrby" => (b'$', "incrby"),
        "append" | "incrbyfloat" | "setrange" | "setbit" | "pfadd" => (b'$', command),
        "bitfield" => (b'$', "setbit"),
        "pfmerge" => (b'$', "pfadd"),
        "expire" | "pexpire" | "expireat" | "pexpireat" => (b'g', "expire"),
        "persist" | "restore" => (b'g', command),
        "copy" => (b'g', "copy_to"),
        "move" => (b'g', "move_to"),
        "rename" | "renamenx" => (b'g', "rename_to"),
        "lpush" | "rpush" | "linsert" | "lset" | "lpushx" | "rpushx" => (b'l', command.trim_end_matches('x')),
        "lmove" | "blmove" if is_target && is_word(words.get(4), "right") => (b'l', "rpush"),
        "lmove" | "blmove" | "rpoplpush" | "brpoplpush" if is_target => (b'l', "lpush"),
        "sort" => (b'l', "sortstore"),
        "sadd" | "sdiffstore" | "sinterstore" | "sunionstore" => (b's', command),
        "smove" if is_target => (b's', "sadd"),
        "zadd" if (2..6).any(|position| is_word(words.get(position), "incr")) => (b'z', "zincr"),
        "zadd" | "geoadd" => (b'z', "zadd"),
        "zincrby" => (b'z', "zincr"),
        "zrangestore" | "zunionstore" | "zinterstore" | "zdiffstore" | "geosearchstore" => (b'z', command),
        "georadius" | "georadiusbymember" => (b'z', "georadiusstore"),
        "hset" | "hmset" | "hsetnx" | "hsetex" => (b'h', "hset"),
        "hincrby" | "hincrbyfloat" | "hpersist" => (b'h', command),
        "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" | "hgetex" => (b'h', "hexpire"),
        "xadd" | "xtrim" | "xdel" | "xsetid" => (b't', command),
        _ if command.starts_with("xgroup") => (b't', command),
        _ => return None,
    })
}

/// The event for a key that has lost elements. It may have lost its last one.
fn removal(command: &'static str, words: &[Bytes], is_source: bool) -> Option<Event> {
    let ends_with =
        |side| [1, 3].iter().any(|back| is_word(words.get(words.len().wrapping_sub(*back)), side));
    Some(match command {
        "move" if is_source => (b'g', "move_from"),
        "rename" | "renamenx" if is_source => (b'g', "rename_from"),
        "lpop" | "rpop" | "blpop" | "brpop" | "lrem" | "ltrim" => (b'l', command.trim_start_matches('b')),
        "lmove" | "blmove" if is_source && is_word(words.get(3), "left") => (b'l', "lpop"),
        "lmove" | "blmove" | "rpoplpush" | "brpoplpush" if is_source => (b'l', "rpop"),
        "lmpop" | "blmpop" => (b'l', if ends_with("left") { "lpop" } else { "rpop" }),
        "srem" | "spop" => (b's', command),
        "smove" if is_source => (b's', "srem"),
        "zpopmin" | "zpopmax" | "bzpopmin" | "bzpopmax" => (b'z', command.trim_start_matches('b')),
        "zmpop" | "bzmpop" => (b'z', if ends_with("min") { "zpopmin" } else { "zpopmax" }),
        _ if command.starts_with("zrem") => (b'z', command),
        "hdel" | "hgetdel" => (b'h', "hdel"),
        _ => return None,
    })
}
