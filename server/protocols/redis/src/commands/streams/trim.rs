//! The trimming options of `XADD` and `XTRIM`.

use std::sync::atomic::Ordering;

use super::id::StreamId;
use super::stream::Stream;
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result};

/// Without `LIMIT`, approximate trimming removes at most this many steps.
const DEFAULT_STEPS: u64 = 100;

#[derive(Clone, Copy, Debug)]
enum Threshold {
    MaxLen(u64),
    MinId(StreamId),
}

#[derive(Clone, Copy, Default, Debug)]
pub struct TrimOptions {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// Zero means no limit.
    limit: Option<u64>,
}

impl TrimOptions {
    /// Parses the next option. Returns false if it is not a trimming option.
    pub fn parse_next(&mut self, args: &mut Args<'_>) -> Result<bool> {
        if args.keyword("LIMIT") {
            self.limit = Some(non_negative(args, "ERR The LIMIT argument must be >= 0.")?);
            return Ok(true);
        }
        let Some(is_max_len) = args.one_of(&[("MAXLEN", true), ("MINID", false)]) else { return Ok(false) };
        if self.threshold.is_some() {
            let text = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible";
            return Err(CommandError::fixed(text));
        }
        self.is_approximate = args.one_of(&[("~", true), ("=", false)]).unwrap_or(false);
        self.threshold = Some(match is_max_len {
            true => Threshold::MaxLen(non_negative(args, "ERR The MAXLEN argument must be >= 0.")?),
            false => Threshold::MinId(StreamId::parse(args.bytes()?)?),
        });
        Ok(true)
    }

    pub fn validate(&self) -> Result<()> {
        Err(CommandError::fixed(match (self.limit, self.threshold) {
            (Some(_), None) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (Some(_), _) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }

    /// Returns the number of removed entries.
    pub fn apply(&self, context: &Context<'_>, stream: &Stream<'_>) -> Result<u64> {
        let mut count = match self.threshold {
            None => return Ok(0),
            Some(Threshold::MaxLen(max)) => stream.len()?.saturating_sub(max),
            Some(Threshold::MinId(id)) => stream.entries.tree.rank(&id.to_bytes())?,
        };
        if self.is_approximate && count > 0 {
            let step = context.shared.stream_trim_step.load(Ordering::Relaxed).clamp(1, u32::MAX.into());
            let limit = Some(self.limit.unwrap_or(DEFAULT_STEPS * step)).filter(|limit| *limit > 0);
            let extent = stream.extent()?;
            count = whole_steps(count.min(limit.unwrap_or(u64::MAX)), extent.len, extent.removed(), step);
        }
        stream.entries.tree.remove_ranks(0..count)?;
        Ok(count)
    }
}

/// Rounds `count` down, so that trimming ends at a step boundary. Most `XADD` commands then remove nothing, and do not
/// write the first page.
fn whole_steps(count: u64, len: u64, removed_earlier: u64, step: u64) -> u64 {
    let beyond_step = (removed_earlier % step + count % step) % step;
    if count == len { count } else { count.saturating_sub(beyond_step) }
}

pub fn non_negative(args: &mut Args<'_>, error: &'static str) -> Result<u64> {
    args.integer()?.try_into().map_err(|_| CommandError::fixed(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn approximate_trimming_stops_at_the_end_of_a_step() {
        assert_eq!(whole_steps(99, 1000, 0, 100), 0);
        assert_eq!(whole_steps(445, 1000, 0, 100), 400);
        assert_eq!(whole_steps(111, 555, 445, 100), 55);
        assert_eq!(whole_steps(3, 3, 0, 100), 3);
    }
}
