//! Measures the memory use of a decoder in the allocator.
//!
//! It measures two numbers. The largest single allocation reveals a decoder that trusts a length in the input. The peak
//! memory use reveals a decoder that makes many small allocations.

use accounting_allocator::AccountingAlloc;
use peak_alloc::PeakAlloc;

/// The allocator of programs that run fuzz targets.
pub type Allocator = AccountingAlloc<PeakAlloc>;

pub const fn allocator() -> Allocator {
    AccountingAlloc::with_allocator(PeakAlloc)
}

/// The memory use of a function call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryUse {
    /// The largest single allocation or reallocation.
    pub largest: usize,
    /// The peak memory use, minus the memory that was in use before the call.
    pub peak: usize,
}

/// Runs `work` and returns its memory use. Allocations of other threads are included.
pub fn measure<T>(memory: &Allocator, work: impl FnOnce() -> T) -> (T, MemoryUse) {
    memory.count();
    PeakAlloc.reset_peak_usage();
    let before = PeakAlloc.current_usage();
    let result = work();
    let peak = PeakAlloc.peak_usage().saturating_sub(before);
    let largest = memory.count().since_last.largest_alloc;
    (result, MemoryUse { largest, peak })
}
