//! Tests of the moment at which a flush starts.

use super::*;

const VALUE: usize = 64 * 1024;
const FULL: u64 = 16;

/// The number of values written until a flush starts.
pub fn values_until_a_flush(engine: &LsmEngine) -> u64 {
    wait_for_flush(engine);
    let tables = engine.known_tables();
    for written in 1..=2 * FULL {
        put(engine, "rows", written.to_be_bytes(), vec![0; VALUE]);
        if engine.is_flushing() || engine.known_tables() > tables {
            return written;
        }
    }
    panic!("nothing is flushed");
}

#[test]
fn only_the_first_flush_starts_early() {
    let dir = temp_dir();
    let (memtable_bytes, first_flush_early) = (FULL * VALUE as u64, FULL * 3 / 4 * VALUE as u64);
    let options = LsmOptions { first_flush_early, ..options_with_memtable(memtable_bytes) };
    let engine = open_with(dir.path(), options, &["rows"]);
    assert_eq!(values_until_a_flush(&engine), FULL / 4);
    assert_eq!(values_until_a_flush(&engine), FULL);
}
