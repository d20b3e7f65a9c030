//! Short and long versions of fault tests.

/// Set to `full` to run the long versions.
const SCALE_VARIABLE: &str = "ELASTICKV_SCALE";

/// Returns `full` if the long version was requested, and `short` otherwise.
pub fn pick<T>(short: T, full: T) -> T {
    if is_full() { full } else { short }
}

/// True under `tests/tier release --full`.
pub fn is_full() -> bool {
    std::env::var(SCALE_VARIABLE).is_ok_and(|scale| scale == "full")
}
