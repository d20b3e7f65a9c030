//! `LCS`: the longest common subsequence of two strings.

use bytes::Bytes;

use super::value_or_empty;
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result, SYNTAX};
use crate::reply::Reply;

/// The limit for the product of both lengths. Time and memory are proportional to it.
const MAX_TABLE_CELLS: usize = 32 << 20;

/// The time limit is checked after this many cells.
const CELLS_PER_CHECK: usize = 4 << 10;

/// A run of bytes that both strings contain.
#[derive(PartialEq, Eq, Debug)]
struct CommonRun {
    first_start: usize,
    second_start: usize,
    len: usize,
}

pub fn lcs(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let first = operand(context, args.bytes()?)?;
    let second = operand(context, args.bytes()?)?;
    let mut wants_len = false;
    let mut wants_indexes = false;
    let mut with_run_len = false;
    let mut min_run_len = 0;
    while let Some(option) = args.optional() {
        match option.to_ascii_lowercase().as_slice() {
            b"len" => wants_len = true,
            b"idx" => wants_indexes = true,
            b"withmatchlen" => with_run_len = true,
            b"minmatchlen" => min_run_len = usize::try_from(args.integer()?).unwrap_or(0),
            _ => return Err(SYNTAX),
        }
    }
    if wants_len && wants_indexes {
        return Err(CommandError::fixed("ERR If you want both the length and indexes, please just use IDX."));
    }
    let too_long = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
    let cells = first.len().checked_mul(second.len()).filter(|cells| *cells <= MAX_TABLE_CELLS);
    context.storage.charge(cells.ok_or(CommandError::fixed(too_long))?)?;
    let runs = common_runs(&first, &second, || context.storage.check_time())?;
    let len: usize = runs.iter().map(|run| run.len).sum();
    Ok(if wants_indexes {
        let matches = runs.iter().filter(|run| run.len >= min_run_len).map(|run| run.reply(with_run_len));
        Reply::map([("matches", Reply::array(matches)), ("len", len.into())])
    } else if wants_len {
        len.into()
    } else {
        let parts = runs.iter().rev().flat_map(|run| first.slice(run.first_start..run.first_start + run.len));
        parts.collect::<Bytes>().into()
    })
}

fn operand(context: &Context<'_>, key: &Bytes) -> Result<Bytes> {
    value_or_empty(context.db(), key).map_err(|error| match error {
        CommandError::Reply(_) => CommandError::fixed("ERR The specified keys must contain string values"),
        other => other,
    })
}

impl CommonRun {
    fn reply(&self, with_len: bool) -> Reply {
        let ranges =
            [self.first_start, self.second_start].map(|start| Reply::array([start, start + self.len - 1]));
        Reply::array(ranges.into_iter().chain(with_len.then(|| self.len.into())))
    }
}

/// The runs of a longest common subsequence, from the last to the first.
fn common_runs(first: &[u8], second: &[u8], check_time: impl Fn() -> Result<()>) -> Result<Vec<CommonRun>> {
    let table = shortening_table(first, second, check_time)?;
    let mut runs = Vec::<CommonRun>::new();
    let mut first_rest = first;
    let mut second_rest = second;
    while let ([first_init @ .., first_byte], [second_init @ .., second_byte]) = (first_rest, second_rest) {
        let first_start = first_init.len();
        let second_start = second_init.len();
        if first_byte == second_byte {
            let adjacent =
                runs.pop_if(|run| (run.first_start, run.second_start) == (first_start + 1, second_start + 1));
            runs.push(CommonRun { first_start, second_start, len: adjacent.map_or(0, |run| run.len) + 1 });
            (first_rest, second_rest) = (first_init, second_init);
        } else if table.get(first_start * second.len() + second_start) == Some(&true) {
            first_rest = first_init;
        } else {
            second_rest = second_init;
        }
    }
    Ok(runs)
}

/// Has one entry for each pair of prefixes. The entry is true if dropping the last byte of the first prefix leaves a
/// longer common subsequence than dropping the last byte of the second prefix.
fn shortening_table(first: &[u8], second: &[u8], check_time: impl Fn() -> Result<()>) -> Result<Vec<bool>> {
    let mut table = Vec::with_capacity(first.len() * second.len());
    let mut lengths = vec![0_u16; second.len()];
    for first_byte in first {
        let mut diagonal = 0;
        let mut left = 0;
        for (second_byte, length) in second.iter().zip(&mut lengths) {
            if table.len().is_multiple_of(CELLS_PER_CHECK) {
                check_time()?;
            }
            let above = *length;
            table.push(above > left);
            // A length is at most the square root of `MAX_TABLE_CELLS`, so it fits into a `u16`.
            *length = if first_byte == second_byte { diagonal + 1 } else { above.max(left) };
            (diagonal, left) = (above, *length);
        }
    }
    Ok(table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_bytes_form_one_run() {
        let run = |first_start, second_start, len| CommonRun { first_start, second_start, len };
        assert_eq!(common_runs(b"ohmytext", b"mynewtext", || Ok(())).unwrap(), [run(4, 5, 4), run(2, 0, 2)]);
        assert_eq!(common_runs(b"", b"text", || Ok(())).unwrap(), []);
    }
}
