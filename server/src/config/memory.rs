//! The setting `--memory`.

use elastickv_types::size;

/// How a node divides `--memory`. The rest is for memtables, the caches of the logs, and the allocator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryShares {
    pub total: u64,
    /// For requests, running reads and unsent responses (ADR 66).
    pub budget: usize,
    pub block_cache: u64,
    pub row_cache: u64,
}

impl MemoryShares {
    const MIN_TOTAL: u64 = 512 << 20;
    /// A smaller budget could not hold the largest replication message.
    const MIN_BUDGET: u64 = 256 << 20;
    /// The memtables and the log cache of the control group.
    const FIXED_BYTES: u64 = 128 << 20;

    /// Accepts a size, or a percentage of `available`.
    pub fn parse(text: &str, available: Option<u64>) -> Result<Self, String> {
        let total = match text.strip_suffix('%').map(str::parse::<u64>) {
            Some(Ok(percent @ 1..=100)) => {
                let available =
                    available.ok_or("the memory of this machine is unknown; give a size, such as 4GiB")?;
                Self::MIN_TOTAL.max(available / 100 * percent)
            }
            Some(_) => return Err("expected 1% to 100%".to_owned()),
            None => size::parse(text)?,
        };
        if total < Self::MIN_TOTAL {
            return Err("expected at least 512MiB, or a percentage".to_owned());
        }
        let budget = usize::try_from(Self::MIN_BUDGET.max(total / 4)).unwrap_or(usize::MAX);
        let caches = total / 2 - Self::FIXED_BYTES;
        Ok(Self { total, budget, block_cache: caches / 3, row_cache: caches - caches / 3 })
    }
}

/// The memory of the machine, or the limit of the container if that is lower.
pub fn available_memory() -> Option<u64> {
    crate::ffi::physical_memory().into_iter().chain(elastickv_sys::process::memory_limit()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_a_size_or_a_share_of_the_machine() {
        let shares = |text, available| {
            MemoryShares::parse(text, available)
                .map(|it| (it.total >> 20, it.budget >> 20, (it.block_cache + it.row_cache) >> 20))
        };
        assert_eq!(shares("4GiB", None), Ok((4096, 1024, 1920)));
        assert_eq!(shares("50%", Some(8000 << 20)), Ok((4000, 1000, 1872)));
        assert_eq!(shares("50%", Some(600 << 20)), Ok((512, 256, 128)));
        assert!(shares("50%", None).is_err());
        assert!(["511MiB", "0%", "101%", "x%"].iter().all(|text| shares(text, Some(1 << 40)).is_err()));
    }
}
