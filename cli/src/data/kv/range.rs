//! Parses ranges of keys.

use elastickv_client::KeyRange;

use super::args::RangeArgs;
use crate::error::CliError;
use crate::output::notation::{Notation, RedactedBytes, typed_bytes};

pub fn key_range(args: &RangeArgs, keys: Notation) -> Result<KeyRange, CliError> {
    let read = |typed: &Option<RedactedBytes>, what| match typed {
        Some(typed) => typed_bytes(typed, keys, what),
        None => Ok(Vec::new()),
    };
    if args.prefix.is_some() {
        return Ok(KeyRange::prefix(read(&args.prefix, "prefix")?));
    }
    Ok(KeyRange { start: read(&args.start, "first key")?, end: read(&args.end, "last key")? })
}
