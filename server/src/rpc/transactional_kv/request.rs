//! Validates and converts requests of locking transactions.

use std::collections::BTreeSet;

use elastickv_proto::Kv;
use elastickv_store::{LimitError, Mutation, Mutations, MutationsBuilder};
use elastickv_types::{ErrorReason, Timestamp};

use crate::error_response::ErrorResponse;

fn incomplete(text: &str) -> ErrorResponse {
    ErrorResponse::bad_request(ErrorReason::BadTransaction, text)
}

pub fn start(raw: u64) -> Result<Timestamp, ErrorResponse> {
    match raw {
        0 => Err(incomplete("the start timestamp of the transaction is missing")),
        raw => Ok(Timestamp::from_u64(raw)),
    }
}

pub fn mutations(given: &[Kv]) -> Result<Mutations, ErrorResponse> {
    if given.is_empty() {
        return Err(incomplete("the request contains no keys to lock"));
    }
    let (mut list, mut seen) = (MutationsBuilder::default(), BTreeSet::new());
    for Kv { key, value, delete, .. } in given {
        if !seen.insert(key) {
            return Err(incomplete("a key occurs twice"));
        }
        let mutation = match (delete, value.is_empty()) {
            (false, _) => Mutation::Put { key, value, expire_at: 0 },
            (true, true) => Mutation::Delete { key },
            (true, false) => return Err(incomplete("a deletion cannot have a value")),
        };
        list.push(mutation).map_err(LimitError::from)?;
    }
    Ok(list.build())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &'static str, value: &'static str, delete: bool) -> Kv {
        Kv { key: key.into(), value: value.into(), delete, error: None }
    }

    #[test]
    fn each_key_may_have_only_one_mutation() {
        let parse = |given: &[Kv]| mutations(given).map(|list| list.iter().count()).map_err(|bad| bad.reason);
        assert_eq!(parse(&[kv("a", "1", false), kv("b", "", false), kv("c", "", true)]), Ok(3));
        for bad in [&[][..], &[kv("a", "1", false), kv("a", "", true)], &[kv("a", "1", true)]] {
            assert_eq!(parse(bad), Err("BadTransaction".into()));
        }
        assert_eq!(parse(&[kv("", "1", false)]), Err("EmptyKey".into()));
        assert_eq!(start(0).map_err(|bad| bad.reason), Err("BadTransaction".into()));
    }
}
