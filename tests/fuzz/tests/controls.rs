//! Tests that the memory limits of the fuzzer detect deliberately faulty decoders.

use elastickv_fuzz::drive::drive;
use elastickv_fuzz::meter::{self, Allocator};
use elastickv_fuzz::{FuzzTarget, MemoryLimit, no_output};

#[global_allocator]
static MEMORY: Allocator = meter::allocator();

/// Decodes bytes that follow a two-byte length.
fn decode_bytes<const CHECKED: bool>(data: &[u8]) {
    let Some((len, bytes)) = data.split_first_chunk() else { return };
    let len = usize::from(u16::from_be_bytes(*len));
    if CHECKED && len > bytes.len() {
        return;
    }
    let mut copy: Vec<u8> = Vec::with_capacity(len);
    copy.extend(bytes.iter().take(len));
    assert!(copy.len() <= len);
}

/// Decodes a list with one number per byte. Collecting the numbers takes eight times the input size. Reading them one
/// at a time takes no memory.
fn decode_list<const COLLECT: bool>(data: &[u8]) {
    let numbers = data.iter().map(|byte| u64::from(*byte));
    let sum = if COLLECT { numbers.collect::<Vec<_>>().iter().sum() } else { numbers.sum::<u64>() };
    assert!(sum <= 255 * data.len() as u64);
}

fn target(decode: fn(&[u8])) -> FuzzTarget {
    let seeds = || vec![vec![0, 3, b'a', b'b', b'c']];
    let costly = || vec![vec![1; 4096]];
    // The total limit is very high, so that only the rule for single allocations can detect the faulty decoders.
    let memory = MemoryLimit { factor: 64, fixed: 1 << 20 };
    FuzzTarget { name: "control", decode, seeds, costly, output: no_output, memory }
}

/// All cases are in one test. Separate tests would run in parallel and disturb each other's memory measurements.
#[test]
fn decoders_that_allocate_too_much_memory_are_detected() {
    let found = |decode| drive(&target(decode), 10_000, 1, &MEMORY).err();
    assert_eq!(found(decode_bytes::<true>), None);
    assert_eq!(found(decode_list::<false>), None);
    for (faulty, found_by_mutation) in
        [(decode_bytes::<false> as fn(&[u8]), true), (decode_list::<true>, false)]
    {
        let error = found(faulty).expect("a decoder without checks is detected");
        assert!(error.starts_with("one allocation of "), "{error}");
        assert_eq!(error.contains("control: 4096 bytes"), !found_by_mutation, "{error}");
    }
}
