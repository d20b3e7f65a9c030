//! An attacker with access to the disk forges row headers. The attacker does not have the encryption keys.

use elastickv_engine::model::ModelEngine;
use elastickv_engine::{Batch, Direction, Engine};

use super::support::*;
use crate::gc::{self, GcBudget, GcCursor, SafetyRules};
use crate::{RowError, RowHeader, ScanRequest};

const BUDGET: GcBudget = GcBudget { rows: std::num::NonZeroUsize::MAX, bytes: usize::MAX };

/// Each forgery hides a value or changes its expiry time.
const FORGERIES: [fn(&mut RowHeader); 3] =
    [|header| header.tombstone = true, |header| header.expire_at = 1, |header| header.expire_at = u64::MAX];

/// Writes two versions of key `k`, and forges the header of the newer version.
fn forged(forge: fn(&mut RowHeader)) -> ModelEngine {
    let engine = engine();
    put(&engine, b"k", ts(1 << 16), Some(b"first"), 0);
    put(&engine, b"k", ts(2 << 16), Some(b"second"), 0);
    let (raw_key, value) = stored(&engine).remove(0);
    let (mut header, body) = RowHeader::split(value).unwrap();
    forge(&mut header);
    put_raw(&engine, raw_key, header.join(&body));
    engine
}

fn get(engine: &ModelEngine) -> Result<Option<crate::ReadValue>, RowError> {
    reader(&*engine.view().unwrap()).get(b"k", ts(9 << 16))
}

/// Runs a whole round with watermark 5, and returns how many rows could not be decrypted.
fn collect(engine: &ModelEngine, rules: SafetyRules) -> usize {
    let view = engine.view().unwrap();
    let step = gc::collect_with_rules(&reader(&*view), &GcCursor::round(ts(5 << 16)), BUDGET, rules).unwrap();
    let mut batch = Batch::default();
    step.deletions.iter().for_each(|key| batch.delete(&ROWS, key.clone()));
    engine.write(batch).unwrap();
    step.undecryptable
}

#[test]
fn every_read_fails_on_a_forged_header() {
    for forge in FORGERIES {
        let engine = forged(forge);
        assert!(matches!(get(&engine), Err(RowError::Encrypted)));
        let view = engine.view().unwrap();
        let rows = reader(&*view);
        for (direction, keys_only) in [(Direction::Forward, false), (Direction::Backward, true)] {
            let request = ScanRequest { keys_only, ..request("", "", ts(9 << 16), direction) };
            assert!(matches!(rows.scan(&request, None, UNLIMITED), Err(RowError::Encrypted)));
        }
        let limit = crate::PageLimit { pairs: count(9), ..UNLIMITED };
        assert!(matches!(rows.history(b"k", ts(9 << 16), limit), Err(RowError::Encrypted)));
    }
}

#[test]
fn garbage_collection_keeps_rows_with_forged_headers() {
    for (forge, undecryptable) in FORGERIES.into_iter().zip([1, 1, 0]) {
        let engine = forged(forge);
        assert_eq!(collect(&engine, SafetyRules::default()), undecryptable);
        assert!(matches!(get(&engine), Err(RowError::Encrypted)));
    }
}

#[test]
fn control_trusting_headers_loses_values_silently() {
    for forge in &FORGERIES[..2] {
        let engine = forged(*forge);
        collect(&engine, SafetyRules { authenticate_headers: false, ..SafetyRules::default() });
        assert!(matches!(get(&engine), Ok(None)));
    }
}
