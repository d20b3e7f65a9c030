//! Unions, intersections and differences. An input may be a plain set, whose members then have the score 1.

use std::collections::HashMap;

use bytes::Bytes;

use super::sorted_set::decode_score;
use super::{Element, elements_reply, sort_by_score, store};
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result, SYNTAX};
use crate::number::parse_float;
use crate::reply::Reply;
use crate::storage::{Database, KeyType, Tree};

#[derive(Clone, Copy, PartialEq, Eq)]
enum SetOperation {
    Union,
    Intersection,
    Difference,
}

/// Combines two scores of the same member.
type Aggregate = fn(f64, f64) -> f64;

const AGGREGATES: &[(&str, Aggregate)] = &[("SUM", sum), ("MIN", f64::min), ("MAX", f64::max)];

struct Input<'t> {
    members: Tree<'t>,
    has_scores: bool,
    len: u64,
    weight: f64,
}

struct Combination<'t> {
    operation: SetOperation,
    inputs: Vec<Input<'t>>,
    aggregate: Aggregate,
    with_scores: bool,
}

pub fn zunion(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    read(context, args, SetOperation::Union)
}

pub fn zinter(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    read(context, args, SetOperation::Intersection)
}

pub fn zdiff(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    read(context, args, SetOperation::Difference)
}

pub fn zunionstore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    write(context, args, SetOperation::Union)
}

pub fn zinterstore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    write(context, args, SetOperation::Intersection)
}

pub fn zdiffstore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    write(context, args, SetOperation::Difference)
}

pub fn zintercard(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let mut inputs = parse_inputs(context.db(), args)?;
    let mut limit = 0;
    while args.keyword("LIMIT") {
        limit = args.at_least(0, "ERR LIMIT can't be negative")?;
    }
    args.end()?;
    let limit = if limit == 0 { usize::MAX } else { limit as usize };
    let count =
        intersection(&mut inputs, sum)?.take(limit).try_fold(0_u64, |count, next| next.map(|_| count + 1));
    Ok(count?.into())
}

fn read(context: &Context<'_>, args: &mut Args<'_>, operation: SetOperation) -> Result<Reply> {
    let mut combination = Combination::parse(context.db(), args, operation)?;
    let mut elements = combination.elements()?;
    sort_by_score(&mut elements);
    Ok(elements_reply(elements, combination.with_scores))
}

fn write(context: &Context<'_>, args: &mut Args<'_>, operation: SetOperation) -> Result<Reply> {
    let destination = args.bytes()?;
    let mut combination = Combination::parse(context.db(), args, operation)?;
    if combination.with_scores {
        return Err(SYNTAX);
    }
    store(context.db(), destination, &combination.elements()?)
}

impl<'t> Combination<'t> {
    fn parse(db: Database<'t>, args: &mut Args<'_>, operation: SetOperation) -> Result<Self> {
        let mut this =
            Self { operation, inputs: parse_inputs(db, args)?, aggregate: sum, with_scores: false };
        let combines_scores = operation != SetOperation::Difference;
        while !args.is_empty() {
            if combines_scores && args.keyword("WEIGHTS") {
                let weights = args.take(this.inputs.len())?;
                for (input, weight) in this.inputs.iter_mut().zip(weights) {
                    input.weight =
                        parse_float(weight).ok_or(CommandError::fixed("ERR weight value is not a float"))?;
                }
            } else if combines_scores && args.keyword("AGGREGATE") {
                this.aggregate = args.one_of(AGGREGATES).ok_or(SYNTAX)?;
            } else if args.keyword("WITHSCORES") {
                this.with_scores = true;
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(this)
    }

    /// The result is not sorted.
    fn elements(&mut self) -> Result<Vec<Element>> {
        match self.operation {
            SetOperation::Union => union(&mut self.inputs, self.aggregate),
            SetOperation::Intersection => intersection(&mut self.inputs, self.aggregate)?.collect(),
            SetOperation::Difference => difference(&self.inputs),
        }
    }
}

fn parse_inputs<'t>(db: Database<'t>, args: &mut Args<'_>) -> Result<Vec<Input<'t>>> {
    match usize::try_from(args.integer()?) {
        Ok(count @ 1..) => args.take(count)?.iter().map(|key| Input::open(db, key)).collect(),
        _ => {
            Err(CommandError::new(format!("ERR at least 1 input key is needed for '{}' command", args.name)))
        }
    }
}

fn union(inputs: &mut [Input<'_>], aggregate: Aggregate) -> Result<Vec<Element>> {
    // Redis adds the scores in this order. Another order could round the sum differently.
    inputs.sort_by_key(|input| input.len);
    let mut scores = HashMap::new();
    for input in inputs {
        for element in input.iter()? {
            let (member, score) = element?;
            scores.entry(member).and_modify(|total| *total = aggregate(*total, score)).or_insert(score);
        }
    }
    Ok(scores.into_iter().collect())
}

/// Iterates only over the smallest input.
fn intersection(
    inputs: &mut [Input<'_>],
    aggregate: Aggregate,
) -> Result<impl Iterator<Item = Result<Element>>> {
    inputs.sort_by_key(|input| input.len);
    let (smallest, others) = inputs.split_first().ok_or(SYNTAX)?;
    let look_up = move |(member, mut total): Element| {
        for other in others {
            let Some(score) = other.score(&member)? else { return Ok(None) };
            total = aggregate(total, score);
        }
        Ok(Some((member, total)))
    };
    Ok(smallest.iter()?.filter_map(move |element| element.and_then(look_up).transpose()))
}

fn difference(inputs: &[Input<'_>]) -> Result<Vec<Element>> {
    let (first, others) = inputs.split_first().ok_or(SYNTAX)?;
    let mut remaining = first.iter()?.collect::<Result<HashMap<_, _>>>()?;
    for other in others {
        // Iterate over the smaller side, so that neither a huge input nor many small inputs are slow.
        let candidates: Vec<_> = if other.len < remaining.len() as u64 {
            other.iter()?.map(|element| Ok(element?.0)).collect::<Result<_>>()?
        } else {
            remaining.keys().cloned().collect()
        };
        for member in candidates {
            if remaining.contains_key(&member) && other.score(&member)?.is_some() {
                remaining.remove(&member);
            }
        }
    }
    Ok(remaining.into_iter().collect())
}

impl<'t> Input<'t> {
    fn open(db: Database<'t>, key: &Bytes) -> Result<Self> {
        let has_scores = db.info(key)?.is_none_or(|info| info.key_type != KeyType::Set);
        let members = db.collection(key, if has_scores { KeyType::SortedSet } else { KeyType::Set })?.tree(0);
        Ok(Self { len: members.len()?, members, has_scores, weight: 1.0 })
    }

    fn iter(&self) -> Result<impl Iterator<Item = Result<Element>>> {
        let entries = self.members.entries(0..self.len)?;
        Ok(entries.map(|entry| entry.and_then(|entry| Ok((entry.key, self.weighted_score(&entry.value)?)))))
    }

    fn score(&self, member: &[u8]) -> Result<Option<f64>> {
        self.members.get(member)?.map(|value| self.weighted_score(&value)).transpose()
    }

    fn weighted_score(&self, value: &[u8]) -> Result<f64> {
        Ok(nan_to_zero(self.weight * if self.has_scores { decode_score(value)? } else { 1.0 }))
    }
}

fn sum(a: f64, b: f64) -> f64 {
    nan_to_zero(a + b)
}

/// Redis defines `inf - inf` and `0 * inf` as zero.
fn nan_to_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
