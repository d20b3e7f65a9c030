//! Parsing of writes and transactions in the golden scripts.

use std::collections::BTreeMap;
use std::error::Error;

use elastickv_fsm::*;
use elastickv_types::*;
use goldenscript::ArgumentConsumer;

use super::operation;

pub type Result<T> = std::result::Result<T, Box<dyn Error>>;

pub fn timestamp(raw: &str) -> Result<Timestamp> {
    let (ms, count) = raw.split_once('.').unwrap_or((raw, "0"));
    Ok(Timestamp::from_u64(ms.parse::<u64>()? << 16 | count.parse::<u64>()?))
}

fn take_timestamp(args: &mut ArgumentConsumer<'_>, name: &str) -> Result<Option<Timestamp>> {
    args.take_key(name).map(timestamp).transpose()
}

/// Converts the bytes of a short name to a number.
pub fn number_of(name: &str) -> u64 {
    name.bytes().fold(0, |number, byte| number << 8 | u64::from(byte))
}

/// Converts the name of an operation or a request to an id.
pub fn id_of(name: &str, created_ms: u64) -> [u8; 16] {
    match name {
        "untimed" => [0x11; 16],
        _ => *operation(created_ms, number_of(name) & (u64::MAX >> 2)).as_bytes(),
    }
}

pub fn bounds(args: &mut ArgumentConsumer<'_>) -> Result<TimestampBounds> {
    let ceiling = take_timestamp(args, "ceiling")?.unwrap_or_default();
    Ok(TimestampBounds { ceiling, oldest: take_timestamp(args, "oldest")?.unwrap_or_default() })
}

pub fn write(requests: &mut BTreeMap<String, RequestId>, args: &mut ArgumentConsumer<'_>) -> Result<Write> {
    let commit_ts = take_timestamp(args, "ts")?.ok_or("no ts")?;
    let created = args.take_key("issued").map(str::parse).transpose()?.unwrap_or(commit_ts.unix_ms());
    let request_id = args
        .take_key("id")
        .map(|name| *requests.entry(name.to_owned()).or_insert(RequestId::from_bytes(id_of(name, created))));
    Ok(Write { commit_ts, request_id, reads: reads(args)?, mutations: mutations(args)? })
}

fn reads(args: &mut ArgumentConsumer<'_>) -> Result<Option<ReadSet>> {
    let Some(at) = take_timestamp(args, "read")? else { return Ok(None) };
    let mut reads = ReadSet::builder(at).ok_or("a read needs a timestamp above zero")?;
    for key in args.take_key("keys").iter().flat_map(|keys| keys.split('/')) {
        reads.key(key.as_bytes())?;
    }
    for span in args.take_key("spans").iter().flat_map(|spans| spans.split('/')) {
        let (start, end) = span.split_once("..").ok_or("a span needs two ends")?;
        reads.span(KeySpan { start: start.as_bytes(), end: end.as_bytes() });
    }
    Ok(Some(reads.build()))
}

fn mutations(args: &mut ArgumentConsumer<'_>) -> Result<Mutations> {
    let expire_at = args.take_key("expire").map(str::parse).transpose()?.unwrap_or(0);
    let (puts, deletes) = (args.take_key("put"), args.take_key("delete"));
    let nothing = args.next_pos() == Some("nothing");
    let puts = if puts.is_none() && deletes.is_none() && !nothing { Some("k@v") } else { puts };
    let mut list = MutationsBuilder::default();
    for put in puts.iter().flat_map(|puts| puts.split('/')) {
        let (key, value) = put.split_once('@').ok_or("a put needs a value")?;
        list.push(Mutation::Put { key: key.as_bytes(), value: value.as_bytes(), expire_at })?;
    }
    for number in 0..args.take_key("many").map_or(Ok(0), str::parse::<u32>)? {
        list.push(Mutation::Delete { key: format!("m{number}").as_bytes() })?;
    }
    for key in deletes.iter().flat_map(|keys| keys.split('/')) {
        list.push(Mutation::Delete { key: key.as_bytes() })?;
    }
    Ok(list.build())
}

pub fn prewrite(args: &mut ArgumentConsumer<'_>) -> Result<PreWriteCommand> {
    let start_ts = take_timestamp(args, "start")?.ok_or("no start")?;
    let at = take_timestamp(args, "ts")?.ok_or("no ts")?;
    let expires_at = UnixMillis::new(args.take_key("until").ok_or("no end")?.parse()?);
    Ok(PreWriteCommand { at, start_ts, expires_at, mutations: mutations(args)? })
}

pub fn resolve(commit: bool, args: &mut ArgumentConsumer<'_>) -> Result<ResolveCommand> {
    let start_ts = take_timestamp(args, "start")?.ok_or("no start")?;
    let at = take_timestamp(args, "ts")?.ok_or("no ts")?;
    let keys = KeyList::of(args.take_key("keys").iter().flat_map(|keys| keys.split('/')).map(str::as_bytes))?;
    Ok(ResolveCommand { start_ts, at, commit, keys })
}
