//! The file format of the sidecar, see `docs/internals/formats/sidecar.md`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use elastickv_types::{ClusterId, GroupId, KeyId, LoadToken, LogIndex, NodeName};
use serde::de::{self, DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::text::{self, Text, TextForm};
use super::{ActiveKeys, EpochFloor, Sidecar, SidecarKey};
use crate::error::SidecarFormatError;
use crate::load_mark::LoadMark;

pub(crate) const VERSION: u64 = 1;

/// The only field that all versions have.
#[derive(Deserialize)]
struct VersionJson {
    version: u64,
}

/// With `Option::deserialize`, a field can be `null`, but is still required.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SidecarJson<'a> {
    version: u64,
    #[serde(with = "text")]
    cluster_id: ClusterId,
    #[serde(with = "text")]
    node_name: NodeName,
    start: StartState,
    #[serde(with = "text")]
    load_token: LoadToken,
    #[serde(deserialize_with = "Option::deserialize")]
    previous_load_token: Option<Text<LoadToken>>,
    raft_applied_index: LogIndex,
    storage_envelope_active: bool,
    #[serde(deserialize_with = "Option::deserialize")]
    storage_envelope_cutover_index: Option<LogIndex>,
    #[serde(deserialize_with = "unique_ids")]
    raft_envelope_cutover_index: Cow<'a, BTreeMap<GroupId, LogIndex>>,
    active: ActiveKeys,
    #[serde(skip_serializing_if = "Option::is_none")]
    renewed: Option<EpochFloor>,
    #[serde(deserialize_with = "unique_ids")]
    keys: Cow<'a, BTreeMap<KeyId, SidecarKey>>,
    crc32c: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum StartState {
    Starting,
    Started,
}

impl<'a> SidecarJson<'a> {
    /// Converts a sidecar, and leaves the checksum field empty.
    fn of(sidecar: &'a Sidecar) -> Self {
        Self {
            version: VERSION,
            cluster_id: sidecar.cluster,
            node_name: sidecar.node.clone(),
            start: match sidecar.load {
                LoadMark::Starting { .. } => StartState::Starting,
                LoadMark::Settled { .. } => StartState::Started,
            },
            load_token: sidecar.load.token(),
            previous_load_token: sidecar.load.previous().map(Text),
            raft_applied_index: sidecar.applied,
            storage_envelope_active: sidecar.storage_cutover.is_some(),
            storage_envelope_cutover_index: sidecar.storage_cutover,
            raft_envelope_cutover_index: Cow::Borrowed(&sidecar.raft_cutovers),
            active: sidecar.active,
            renewed: sidecar.epoch_floor,
            keys: Cow::Borrowed(&sidecar.keys),
            crc32c: String::new(),
        }
    }

    fn into_sidecar(self) -> Result<Sidecar, SidecarFormatError> {
        let invalid = |field, reason| Err(SidecarFormatError::invalid(field, reason));
        let token = self.load_token;
        let previous = self.previous_load_token.map(|Text(token)| token);
        let load = match self.start {
            StartState::Starting => LoadMark::Starting { token, previous },
            StartState::Started if previous.is_none() => LoadMark::Settled { token },
            StartState::Started => return invalid("previous_load_token", "is only allowed during a start"),
        };
        if self.storage_envelope_active != self.storage_envelope_cutover_index.is_some() {
            return invalid("storage_envelope_cutover_index", "contradicts storage_envelope_active");
        }
        Ok(Sidecar {
            cluster: self.cluster_id,
            node: self.node_name,
            load,
            applied: self.raft_applied_index,
            storage_cutover: self.storage_envelope_cutover_index,
            raft_cutovers: self.raft_envelope_cutover_index.into_owned(),
            active: self.active,
            epoch_floor: self.renewed,
            keys: self.keys.into_owned(),
        })
    }

    /// The checksum of the compact JSON form. It is computed while the checksum field is empty.
    fn checksum(&self) -> Result<String, SidecarFormatError> {
        let compact = serde_json::to_vec(self).map_err(SidecarFormatError::syntax)?;
        Ok(format!("{:08x}", elastickv_crc::crc32c(&compact)))
    }
}

/// Fails for every sidecar that [`decode`] would refuse.
pub(crate) fn encode(sidecar: &Sidecar) -> Result<Vec<u8>, SidecarFormatError> {
    sidecar.check()?;
    let mut json = SidecarJson::of(sidecar);
    json.crc32c = json.checksum()?;
    let mut bytes = serde_json::to_vec_pretty(&json).map_err(SidecarFormatError::syntax)?;
    bytes.push(b'\n');
    Ok(bytes)
}

#[derive(Debug)]
pub(crate) enum ParsedSidecar {
    Known(Box<Sidecar>),
    /// The file has this unsupported version. No other field was read.
    UnsupportedVersion(u64),
}

pub(crate) fn decode(bytes: &[u8]) -> Result<ParsedSidecar, SidecarFormatError> {
    let VersionJson { version } = parse(bytes)?;
    if version != VERSION {
        return Ok(ParsedSidecar::UnsupportedVersion(version));
    }
    let mut json: SidecarJson<'_> = parse(bytes)?;
    let written = std::mem::take(&mut json.crc32c);
    let computed = json.checksum()?;
    let sidecar = json.into_sidecar()?;
    if written != computed {
        return Err(SidecarFormatError::Checksum { written, computed });
    }
    sidecar.check()?;
    Ok(ParsedSidecar::Known(Box::new(sidecar)))
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SidecarFormatError> {
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let value = serde_path_to_error::deserialize(&mut json).map_err(without_values)?;
    json.end().map_err(SidecarFormatError::syntax)?;
    Ok(value)
}

/// Keeps only the place and the kind of an error. Serde quotes invalid values, which can be tokens or wrapped keys.
fn without_values(error: serde_path_to_error::Error<serde_json::Error>) -> SidecarFormatError {
    // The names in a damaged file can have any length.
    let mut path: Vec<_> = error.path().iter().map(|name| format!("{:.64}", name.to_string())).collect();
    let error = error.into_inner();
    if !error.is_data() {
        return SidecarFormatError::syntax(error);
    }
    let message = error.to_string();
    let mut parts = message.split('`');
    let (name, reason) = match parts.next() {
        Some("missing field ") => (parts.next(), "is missing"),
        Some("duplicate field ") => (parts.next(), "appears twice"),
        Some("unknown field ") => (None, "is unknown"),
        _ if path.is_empty() => return SidecarFormatError::Syntax("expected an object".to_owned()),
        _ => (None, "is invalid"),
    };
    path.extend(name.map(str::to_owned));
    SidecarFormatError::invalid(path.join("."), reason)
}

/// Reads an object whose field names are ids. Serde's own maps would accept an id twice.
fn unique_ids<'a, 'de, D, K, V>(deserializer: D) -> Result<Cow<'a, BTreeMap<K, V>>, D::Error>
where
    D: Deserializer<'de>,
    K: TextForm + Ord + Copy,
    V: Deserialize<'de> + Clone,
{
    deserializer.deserialize_map(UniqueIds(BTreeMap::new())).map(Cow::Owned)
}

struct UniqueIds<K, V>(BTreeMap<K, V>);

impl<'de, K: TextForm + Ord + Copy, V: Deserialize<'de>> Visitor<'de> for UniqueIds<K, V> {
    type Value = BTreeMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self::Value, A::Error> {
        while let Some((Text(id), value)) = map.next_entry::<Text<K>, V>()? {
            if self.0.insert(id, value).is_some() {
                return Err(de::Error::custom(format_args!("duplicate field `{}`", id.to_text())));
            }
        }
        Ok(self.0)
    }
}
