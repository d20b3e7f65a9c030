//! Stores the results of requests, so that a repeated request can be detected.
//!
//! ```text
//! key    "s/" ‖ generation u64 ‖ request id 16        stored in the keyspace gN.meta
//! value  commit_ts u64 ‖ index u64
//! ```

use bytes::Bytes;
use elastickv_engine::{Batch, Direction, View};
use elastickv_types::RequestId;

use super::PerformError;
use super::generations::Prefix;
use crate::keyspaces::{Generation, GroupKeyspaces};
use crate::state::{CommitPosition, RequestTable};

pub const REQUESTS: Prefix = Prefix(*b"s/");

/// Request results of one generation.
#[derive(Clone, Copy, Debug)]
pub struct StoredRequests<'a> {
    pub keyspaces: &'a GroupKeyspaces,
    pub generation: Generation,
}

impl StoredRequests<'_> {
    pub fn put(self, batch: &mut Batch, request: &RequestId, first: CommitPosition) {
        batch.put(self.keyspaces.meta(), self.key(request), first.to_bytes());
    }

    pub fn delete(self, batch: &mut Batch, request: &RequestId) {
        batch.delete(self.keyspaces.meta(), self.key(request));
    }

    /// The result of a request, if it is still stored.
    pub fn get(self, view: &dyn View, request: &RequestId) -> Result<Option<CommitPosition>, PerformError> {
        let key = self.key(request);
        let value = view.get(self.keyspaces.meta(), &key)?;
        value.map(|value| decode(&key, &value).map(|(_, first)| first)).transpose()
    }

    /// All stored requests, ordered by id.
    pub fn read<'v>(
        self,
        view: &'v dyn View,
    ) -> Result<impl Iterator<Item = Result<(RequestId, CommitPosition), PerformError>> + 'v, PerformError>
    {
        let range = REQUESTS.range(self.generation);
        let pairs = view.range(self.keyspaces.meta(), range, Direction::Forward)?;
        Ok(pairs.map(|pair| {
            let (key, value) = pair?;
            decode(&key, &value)
        }))
    }

    pub fn load(self, view: &dyn View) -> Result<RequestTable, PerformError> {
        self.read(view)?.collect()
    }

    fn key(self, request: &RequestId) -> Bytes {
        REQUESTS.key(self.generation, request.as_bytes())
    }
}

fn decode(key: &[u8], value: &[u8]) -> Result<(RequestId, CommitPosition), PerformError> {
    let invalid = |reason: &str| PerformError::Record { record: "s/", reason: reason.to_owned() };
    let request = REQUESTS.rest(key).and_then(RequestId::from_slice);
    let request = request.ok_or_else(|| invalid("a key does not belong to a request"))?;
    Ok((request, CommitPosition::from_bytes(value).ok_or_else(|| invalid("a value does not have 16 bytes"))?))
}

#[cfg(test)]
mod tests {
    use elastickv_engine::model::ModelEngine;
    use elastickv_engine::{Engine, KeyRange};
    use elastickv_types::GroupId;

    use super::*;
    use crate::tests::fixtures::{documented, position, request};

    fn first() -> CommitPosition {
        position(0x4142_4344_4546_4748, 9)
    }

    #[test]
    fn requests_have_the_documented_encoding() {
        let keyspaces = GroupKeyspaces::new(GroupId::CONTROL);
        let requests = StoredRequests { keyspaces: &keyspaces, generation: Generation::from_u64(3) };
        let mut batch = Batch::default();
        requests.put(&mut batch, &request(0), first());
        let [elastickv_engine::BatchOp::Put { key, value, .. }] = batch.ops() else { panic!("{batch:?}") };
        assert_eq!(hex::encode(key), hex::encode(documented("request key")));
        assert_eq!(hex::encode(value), hex::encode(documented("request value")));
        assert_eq!(decode(key, value).unwrap(), (request(0), first()));
        assert!(decode(&key[1..], value).is_err() && decode(key, &value[1..]).is_err());
    }

    #[test]
    fn dropping_other_generations_keeps_the_given_generation() {
        let engine = ModelEngine::new();
        let keyspaces = GroupKeyspaces::new(GroupId::CONTROL);
        engine.create_keyspace(keyspaces.meta()).unwrap();
        let of = |raw| StoredRequests { keyspaces: &keyspaces, generation: Generation::from_u64(raw) };
        let generations = [0, 1, 2, 3, u64::MAX];
        let mut batch = Batch::default();
        batch.put(keyspaces.meta(), &b"applied"[..], &b"x"[..]);
        batch.put(keyspaces.meta(), &b"t"[..], &b"x"[..]);
        for generation in generations {
            (0..3).for_each(|tail| of(generation).put(&mut batch, &request(tail), first()));
        }
        engine.write(batch).unwrap();
        let view = engine.view().unwrap();
        assert_eq!(of(3).get(&*view, &request(2)).unwrap(), Some(first()));
        assert_eq!(of(4).get(&*view, &request(2)).unwrap(), None);
        let left = || {
            let view = engine.view().unwrap();
            generations.map(|generation| of(generation).load(&*view).unwrap().len())
        };
        let drop_others = |raw| REQUESTS.drop_others(&engine, &keyspaces, Generation::from_u64(raw)).unwrap();
        assert_eq!(left(), [3; 5]);
        drop_others(2);
        assert_eq!(left(), [0, 0, 3, 0, 0]);
        drop_others(u64::MAX);
        let view = engine.view().unwrap();
        assert_eq!(view.range(keyspaces.meta(), KeyRange::ALL, Direction::Forward).unwrap().count(), 2);
    }
}
