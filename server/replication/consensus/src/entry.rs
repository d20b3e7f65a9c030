//! The encoding of log entries.
//!
//! ```text
//! body   (empty)                      the blank entry of a new leader
//!        01 ‖ …                       a command, as encoded by elastickv_fsm
//!        4d ('M') ‖ 01 ‖ protobuf     a membership
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::{Buf, Bytes};
use elastickv_fsm::ClusterVersion;
use elastickv_log::LogEntry;
use elastickv_types::{FullNodeId, NodeName, StoreId};
use openraft::EntryPayload;
use prost::Message;

use crate::convert::{self, Proposal, RaftEntry};
use crate::member::{Member, Membership};

const PAYLOAD_FORMAT: u8 = 0x01;
const MEMBERSHIP_TAG: u8 = b'M';
const MEMBERSHIP_VERSION: u8 = 0x01;

mod wire {
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct Membership {
        #[prost(message, repeated, tag = "1")]
        pub voters: Vec<VoterSet>,
        #[prost(message, repeated, tag = "2")]
        pub members: Vec<Member>,
    }

    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct VoterSet {
        #[prost(fixed64, repeated, tag = "1")]
        pub ids: Vec<u64>,
    }

    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct Member {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(string, tag = "2")]
        pub address: String,
        #[prost(bytes = "vec", tag = "3")]
        pub store_id: Vec<u8>,
        #[prost(uint32, optional, tag = "4")]
        pub founding_version: Option<u32>,
    }
}

pub fn encode(entry: &RaftEntry) -> LogEntry {
    let payload = match &entry.payload {
        EntryPayload::Blank => Bytes::new(),
        EntryPayload::Normal(proposal) => proposal.0.clone(),
        EntryPayload::Membership(membership) => encode_membership(&convert::membership(membership)),
    };
    LogEntry::new(convert::log_id(&entry.log_id), payload)
}

/// Whether an entry contains a command. Memberships and the blank entry of a new leader contain no command.
pub fn is_command(body: &[u8]) -> bool {
    !matches!(body.first(), None | Some(&MEMBERSHIP_TAG))
}

pub fn decode(entry: LogEntry) -> io::Result<RaftEntry> {
    let payload = match entry.payload.first() {
        None => EntryPayload::Blank,
        Some(&PAYLOAD_FORMAT) => EntryPayload::Normal(Proposal(entry.payload)),
        Some(&MEMBERSHIP_TAG) => {
            EntryPayload::Membership(convert::raft_membership(&decode_membership(entry.payload)?)?)
        }
        Some(other) => {
            let text =
                format!("entry {} starts with {other:#04x}, which is not a known type of entry", entry.id);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
    };
    Ok(RaftEntry { log_id: convert::raft_log_id(entry.id), payload })
}

pub fn encode_membership(membership: &Membership) -> Bytes {
    let voter_set =
        |set: &BTreeSet<FullNodeId>| wire::VoterSet { ids: set.iter().map(|id| id.get()).collect() };
    let member = |member: &Member| wire::Member {
        name: member.name.to_string(),
        address: member.address.to_string(),
        store_id: member.store_id.as_bytes().to_vec(),
        founding_version: member.founding_version.map(|version| version.0),
    };
    let wire = wire::Membership {
        voters: membership.voters.iter().map(voter_set).collect(),
        members: membership.members.values().map(member).collect(),
    };
    [vec![MEMBERSHIP_TAG, MEMBERSHIP_VERSION], wire.encode_to_vec()].concat().into()
}

pub fn decode_membership(mut body: Bytes) -> io::Result<Membership> {
    let invalid =
        |reason: String| io::Error::new(io::ErrorKind::InvalidData, format!("a membership {reason}"));
    let head = (body.try_get_u8().ok(), body.try_get_u8().ok());
    if head != (Some(MEMBERSHIP_TAG), Some(MEMBERSHIP_VERSION)) {
        return Err(invalid(format!("starts with {head:02x?}, which this build does not support")));
    }
    let wire =
        wire::Membership::decode(body).map_err(|error| invalid(format!("cannot be decoded: {error}")))?;
    let mut members = BTreeMap::new();
    for member in wire.members {
        let store_id = StoreId::from_slice(&member.store_id)
            .ok_or_else(|| invalid(format!("lists {:?} without a store id", member.name)))?;
        let name: NodeName =
            member.name.parse().map_err(|error| invalid(format!("contains an invalid name: {error}")))?;
        let address = member
            .address
            .parse()
            .map_err(|error| invalid(format!("contains an invalid address: {error}")))?;
        let founding_version = member.founding_version.map(ClusterVersion);
        members.insert(name.full_id(), Member { name, address, store_id, founding_version });
    }
    let set = |set: wire::VoterSet| -> io::Result<BTreeSet<FullNodeId>> {
        let id = |raw| FullNodeId::from_u64(raw).filter(|id| members.contains_key(id));
        let unknown = |raw| invalid(format!("has an unknown voter {raw:#018x}"));
        set.ids.into_iter().map(|raw| id(raw).ok_or_else(|| unknown(raw))).collect()
    };
    let voters = wire.voters.into_iter().map(set).collect::<io::Result<_>>()?;
    Ok(Membership { voters, members })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Membership {
        let member = |name: &str, port: u16| Member {
            name: name.parse().unwrap(),
            address: format!("127.0.0.1:{port}").parse().unwrap(),
            store_id: StoreId::from_bytes([7; 16]),
            founding_version: None,
        };
        let members: BTreeMap<_, _> =
            [member("n1", 1), member("n2", 2)].into_iter().map(|member| (member.id(), member)).collect();
        Membership { voters: vec![[FullNodeId::of_name("n1")].into()], members }
    }

    const GOLDEN: &str = "4d010a0a0a08c0d458b5077bb30812230a026e31120b3132372e302e302e313a311a1007070707070707070707070707070707\
        12230a026e32120b3132372e302e302e313a321a1007070707070707070707070707070707";

    #[test]
    fn golden_membership() {
        assert_eq!(hex::encode(encode_membership(&sample())), GOLDEN);
        assert_eq!(decode_membership(hex::decode(GOLDEN).unwrap().into()).unwrap(), sample());
    }

    #[test]
    fn a_voter_that_is_not_a_member_is_rejected() {
        let mut invalid = sample();
        invalid.voters = vec![[FullNodeId::of_name("n3")].into()];
        assert!(decode_membership(encode_membership(&invalid)).is_err());
    }
}
