//! The file format of the sidecar, see `docs/formats/sidecar.md`.

use std::collections::BTreeMap;
use std::io;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use crc32c::Crc32cWriter;
use elastickv_types::{
    Commitment, GroupId, KekLabel, KeyId, LoadToken, LocalEpoch, LogIndex, Purpose, WrappedKey,
};
use serde::{Serialize, Serializer};

use super::{ActiveKeys, EpochFloor, MAX_GROUPS, MAX_KEYS, Sidecar, SidecarKey};
use crate::error::SidecarFormatError;
use crate::json::JsonFields;
use crate::load_mark::LoadMark;
use crate::table::KeyState;

pub(crate) const VERSION: u64 = 1;
const STARTING: &str = "starting";
const STARTED: &str = "started";

#[derive(Serialize)]
struct SidecarJson<'a> {
    version: u64,
    cluster_id: String,
    node_name: &'a str,
    start: &'static str,
    load_token: String,
    previous_load_token: Option<String>,
    raft_applied_index: u64,
    storage_envelope_active: bool,
    storage_envelope_cutover_index: Option<u64>,
    raft_envelope_cutover_index: CutoversJson<'a>,
    active: ActiveKeys,
    #[serde(skip_serializing_if = "Option::is_none")]
    renewed: Option<RenewedJson>,
    keys: KeysJson<'a>,
    crc32c: String,
}

#[derive(Serialize)]
struct RenewedJson {
    until: u64,
    local_epoch: u16,
}

struct CutoversJson<'a>(&'a BTreeMap<GroupId, LogIndex>);

impl Serialize for CutoversJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(group, at)| (group.get(), at.get())))
    }
}

/// Converts one key at a time while writing.
struct KeysJson<'a>(&'a BTreeMap<KeyId, SidecarKey>);

impl Serialize for KeysJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, entry)| (key.get(), KeyJson::of(entry))))
    }
}

#[derive(Serialize)]
struct KeyJson<'a> {
    purpose: &'static str,
    state: &'static str,
    wrapped: String,
    commitment: String,
    created: String,
    local_epoch: u16,
    load_token: String,
    kek: &'a KekLabel,
}

impl<'a> SidecarJson<'a> {
    /// Converts a sidecar, and leaves the checksum field empty.
    fn of(sidecar: &'a Sidecar) -> Self {
        let starting = matches!(sidecar.load, LoadMark::Starting { .. });
        Self {
            version: VERSION,
            cluster_id: sidecar.cluster.to_string(),
            node_name: sidecar.node.as_str(),
            start: if starting { STARTING } else { STARTED },
            load_token: token_text(sidecar.load.token()),
            previous_load_token: sidecar.load.previous().map(token_text),
            raft_applied_index: sidecar.applied.get(),
            storage_envelope_active: sidecar.storage_cutover.is_some(),
            storage_envelope_cutover_index: sidecar.storage_cutover.map(LogIndex::get),
            raft_envelope_cutover_index: CutoversJson(&sidecar.raft_cutovers),
            active: sidecar.active,
            renewed: sidecar
                .epoch_floor
                .map(|it| RenewedJson { until: it.until.get(), local_epoch: it.epoch.get() }),
            keys: KeysJson(&sidecar.keys),
            crc32c: String::new(),
        }
    }

    /// The checksum of the compact JSON form. It is computed while the checksum field is empty.
    fn checksum(&self) -> Result<String, SidecarFormatError> {
        let mut sum = Crc32cWriter::new(io::sink());
        serde_json::to_writer(&mut sum, self).map_err(SidecarFormatError::syntax)?;
        Ok(format!("{:08x}", sum.crc32c()))
    }
}

impl<'a> KeyJson<'a> {
    fn of(entry: &'a SidecarKey) -> Self {
        Self {
            purpose: entry.purpose.as_str(),
            state: entry.state.as_str(),
            wrapped: STANDARD.encode(entry.wrapped.as_bytes()),
            commitment: hex::encode(entry.commitment.as_bytes()),
            created: entry.created.to_string(),
            local_epoch: entry.epoch.get(),
            load_token: token_text(entry.token),
            kek: &entry.kek,
        }
    }
}

/// Fails for every sidecar that [`decode`] would refuse.
pub(crate) fn encode(sidecar: &Sidecar) -> Result<Vec<u8>, SidecarFormatError> {
    sidecar.check()?;
    let mut written = SidecarJson::of(sidecar);
    written.crc32c = written.checksum()?;
    let mut len = ByteCounter(0);
    serde_json::to_writer_pretty(&mut len, &written).map_err(SidecarFormatError::syntax)?;
    let mut bytes = Vec::with_capacity(len.0 + 1);
    serde_json::to_writer_pretty(&mut bytes, &written).map_err(SidecarFormatError::syntax)?;
    bytes.push(b'\n');
    Ok(bytes)
}

/// Counts the bytes of the output, so that the buffer can be allocated with the exact size.
struct ByteCounter(usize);

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) enum ParsedSidecar {
    Known(Box<Sidecar>),
    /// The file has this unsupported version. No other field was read.
    UnsupportedVersion(u64),
}

pub(crate) fn decode(bytes: &[u8]) -> Result<ParsedSidecar, SidecarFormatError> {
    let mut fields = JsonFields::parse(bytes)?;
    let version = fields.number("version")?;
    if version != VERSION {
        return Ok(ParsedSidecar::UnsupportedVersion(version));
    }
    let sidecar = Sidecar {
        cluster: fields.parsed("cluster_id", canonical)?,
        node: fields.parsed("node_name", |text| text.parse().ok())?,
        load: load(&mut fields)?,
        applied: LogIndex::new(fields.number("raft_applied_index")?),
        storage_cutover: storage_cutover(&mut fields)?,
        raft_cutovers: raft_cutovers(fields.object("raft_envelope_cutover_index")?)?,
        active: active(fields.object("active")?)?,
        epoch_floor: fields.optional_object("renewed")?.map(epoch_floor).transpose()?,
        keys: keys(fields.object("keys")?)?,
    };
    let written = fields.text("crc32c")?;
    fields.finish()?;
    let computed = SidecarJson::of(&sidecar).checksum()?;
    if written != computed {
        return Err(SidecarFormatError::Checksum { written, computed });
    }
    sidecar.check()?;
    Ok(ParsedSidecar::Known(Box::new(sidecar)))
}

fn load(fields: &mut JsonFields<'_>) -> Result<LoadMark, SidecarFormatError> {
    let (start, token) = (fields.text("start")?, fields.parsed("load_token", parse_token)?);
    let previous = fields.text_or_null("previous_load_token")?;
    let invalid = || fields.invalid("previous_load_token", "is not in canonical form");
    let previous = previous.map(|text| parse_token(&text).ok_or_else(invalid)).transpose()?;
    match (start.as_str(), previous) {
        (STARTING, previous) => Ok(LoadMark::Starting { token, previous }),
        (STARTED, None) => Ok(LoadMark::Settled { token }),
        (STARTED, Some(_)) => Err(fields.invalid("previous_load_token", "is only allowed during a start")),
        _ => Err(fields.invalid("start", format_args!("is neither {STARTING} nor {STARTED}"))),
    }
}

fn storage_cutover(fields: &mut JsonFields<'_>) -> Result<Option<LogIndex>, SidecarFormatError> {
    let active = fields.bool("storage_envelope_active")?;
    let cutover = fields.number_or_null("storage_envelope_cutover_index")?;
    if active != cutover.is_some() {
        return Err(fields.invalid("storage_envelope_cutover_index", "contradicts storage_envelope_active"));
    }
    Ok(cutover.map(LogIndex::new))
}

fn raft_cutovers(mut fields: JsonFields<'_>) -> Result<BTreeMap<GroupId, LogIndex>, SidecarFormatError> {
    super::check_limit(fields.path(), fields.len(), MAX_GROUPS)?;
    let mut cutovers = BTreeMap::new();
    while let Some(name) = fields.next_name() {
        let group = canonical::<u64>(&name).and_then(GroupId::from_u64);
        let group = group.ok_or_else(|| fields.invalid(&name, "is not a group id"))?;
        cutovers.insert(group, LogIndex::new(fields.number(&name)?));
    }
    Ok(cutovers)
}

fn active(mut fields: JsonFields<'_>) -> Result<ActiveKeys, SidecarFormatError> {
    let mut key = |name| {
        let number = fields.number(name)?;
        let key = u32::try_from(number).ok().and_then(KeyId::from_u32);
        key.ok_or_else(|| fields.invalid(name, "is not a key id"))
    };
    let active = ActiveKeys { storage: key("storage")?, raft: key("raft")? };
    fields.finish()?;
    Ok(active)
}

fn epoch_floor(mut fields: JsonFields<'_>) -> Result<EpochFloor, SidecarFormatError> {
    let floor =
        EpochFloor { until: LogIndex::new(fields.number("until")?), epoch: local_epoch(&mut fields)? };
    fields.finish()?;
    Ok(floor)
}

fn keys(mut fields: JsonFields<'_>) -> Result<BTreeMap<KeyId, SidecarKey>, SidecarFormatError> {
    super::check_limit(fields.path(), fields.len(), MAX_KEYS)?;
    let mut keys = BTreeMap::new();
    while let Some(name) = fields.next_name() {
        let key = canonical::<u32>(&name).and_then(KeyId::from_u32);
        let key = key.ok_or_else(|| fields.invalid(&name, "is not a key id"))?;
        keys.insert(key, entry(fields.object(&name)?)?);
    }
    Ok(keys)
}

fn entry(mut fields: JsonFields<'_>) -> Result<SidecarKey, SidecarFormatError> {
    let entry = SidecarKey {
        purpose: fields.parsed("purpose", purpose)?,
        state: fields.parsed("state", KeyState::from_text)?,
        wrapped: fields.parsed("wrapped", wrapped)?,
        commitment: fields.parsed("commitment", commitment)?,
        created: fields.parsed("created", canonical)?,
        epoch: local_epoch(&mut fields)?,
        token: fields.parsed("load_token", parse_token)?,
        kek: kek(fields.object("kek")?)?,
    };
    fields.finish()?;
    Ok(entry)
}

fn kek(mut fields: JsonFields<'_>) -> Result<KekLabel, SidecarFormatError> {
    let (provider, key, version) = (fields.text("provider")?, fields.text("key")?, fields.text("version")?);
    fields.finish()?;
    Ok(KekLabel { provider, key, version })
}

fn local_epoch(fields: &mut JsonFields<'_>) -> Result<LocalEpoch, SidecarFormatError> {
    let found = fields.number("local_epoch")?;
    let refused = || SidecarFormatError::LocalEpochOutOfRange { field: fields.at("local_epoch"), found };
    u16::try_from(found).map(LocalEpoch::new).map_err(|_| refused())
}

/// No valid number, cluster id or timestamp is longer than this.
const MAX_CANONICAL_BYTES: usize = 64;

/// Parses a text that must be in canonical form. Long texts are refused first, because a parser could copy them into
/// its error.
fn canonical<T: FromStr + ToString>(text: &str) -> Option<T> {
    let text = (text.len() <= MAX_CANONICAL_BYTES).then_some(text)?;
    text.parse().ok().filter(|value: &T| value.to_string() == text)
}

fn purpose(text: &str) -> Option<Purpose> {
    Purpose::ALL.into_iter().find(|purpose| purpose.as_str() == text)
}

fn wrapped(text: &str) -> Option<WrappedKey> {
    STANDARD.decode(text).ok().and_then(|raw| WrappedKey::new(Bytes::from(raw)))
}

fn commitment(text: &str) -> Option<Commitment> {
    lower_hex(text).map(Commitment::new)
}

fn parse_token(text: &str) -> Option<LoadToken> {
    lower_hex(text).map(|raw| LoadToken::new(u64::from_be_bytes(raw)))
}

fn token_text(token: LoadToken) -> String {
    format!("{:016x}", token.get())
}

fn lower_hex<const BYTES: usize>(text: &str) -> Option<[u8; BYTES]> {
    let mut raw = [0; BYTES];
    hex::decode_to_slice(text, &mut raw).ok()?;
    (hex::encode(raw) == text).then_some(raw)
}
