//! Runs one decoder with libFuzzer. Use the script `run` in the parent directory, which sets `ELASTICKV_TARGET`. This
//! program enforces the same memory limits as the tests. These limits are much lower than libFuzzer's own limit.

#![no_main]

use std::sync::LazyLock;

use elastickv_fuzz::meter::{self, Allocator};
use elastickv_fuzz::{FuzzTarget, drive, target};

#[global_allocator]
static MEMORY: Allocator = meter::allocator();

static TARGET: LazyLock<&'static FuzzTarget> = LazyLock::new(|| {
    let name = std::env::var("ELASTICKV_TARGET").expect("ELASTICKV_TARGET names a decoder");
    target(&name).unwrap_or_else(|| panic!("unknown decoder {name}"))
});

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Err(found) = drive::feed(*TARGET, data, &MEMORY) {
        panic!("{found}");
    }
});
