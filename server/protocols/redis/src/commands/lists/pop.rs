//! Commands that take elements from an end of a list, and their blocking variants.

use bytes::Bytes;

use super::{End, elements, open, push_all};
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result};
use crate::reply::Reply;
use crate::storage::{Database, KeyType, Tree};

pub fn pop(context: &Context<'_>, args: &mut Args<'_>, end: End) -> Result<Reply> {
    let key = args.bytes()?;
    let count = match args.len() {
        0 => return Ok(take(&open(context.db(), key)?, end, 1)?.pop().into()),
        1 => args.at_least(0, "ERR value is out of range, must be positive")?,
        _ => return Err(CommandError::wrong_arity(args.name)),
    };
    let list = open(context.db(), key)?;
    Ok(if list.len()? == 0 { Reply::NullArray } else { Reply::array(take(&list, end, count)?) })
}

pub fn blocking_pop(context: &Context<'_>, args: &mut Args<'_>, end: End) -> Result<Reply> {
    let keys = args.take(args.len().saturating_sub(1))?;
    let timeout = args.timeout()?;
    match (MultiPop { keys, end, count: 1 }).run(context.db())? {
        Some((key, elements)) => Ok(Reply::array([key].into_iter().chain(elements))),
        None => Err(CommandError::blocked(keys, KeyType::List, timeout, Reply::NullArray)),
    }
}

pub fn lmpop(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(MultiPop::parse(args)?.reply(context.db())?.unwrap_or(Reply::NullArray))
}

pub fn blmpop(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let timeout = args.timeout()?;
    let pop = MultiPop::parse(args)?;
    let blocked = || CommandError::blocked(pop.keys, KeyType::List, timeout, Reply::NullArray);
    pop.reply(context.db())?.ok_or_else(blocked)
}

pub fn lmove(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(ElementMove::parse(args)?.run(context.db())?.into())
}

pub fn blmove(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    ElementMove::parse(args)?.run_or_block(context, args)
}

pub fn rpoplpush(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(ElementMove::right_to_left(args)?.run(context.db())?.into())
}

pub fn brpoplpush(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    ElementMove::right_to_left(args)?.run_or_block(context, args)
}

/// Removes up to `count` elements, and returns them in the order of their removal.
fn take(list: &Tree<'_>, end: End, count: u64) -> Result<Vec<Bytes>> {
    let ranks = end.ranks(count, list.len()?);
    let taken = elements(list, ranks.clone(), end)?;
    list.remove_ranks(ranks)?;
    Ok(taken)
}

/// Takes elements from the first of several lists that is not empty.
struct MultiPop<'a> {
    keys: &'a [Bytes],
    end: End,
    count: u64,
}

impl<'a> MultiPop<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Self> {
        let key_count = args.at_least(1, "ERR numkeys should be greater than 0")?;
        let keys = args.take(key_count as usize)?;
        let end = End::parse(args)?;
        let count =
            if args.keyword("count") { args.at_least(1, "ERR count should be greater than 0")? } else { 1 };
        args.end()?;
        Ok(Self { keys, end, count })
    }

    /// Returns the key of the list, and the elements.
    fn run(&self, db: Database<'_>) -> Result<Option<(Bytes, Vec<Bytes>)>> {
        for key in self.keys {
            let taken = take(&open(db, key)?, self.end, self.count)?;
            if !taken.is_empty() {
                return Ok(Some((key.clone(), taken)));
            }
        }
        Ok(None)
    }

    fn reply(&self, db: Database<'_>) -> Result<Option<Reply>> {
        Ok(self.run(db)?.map(|(key, elements)| Reply::Array(vec![key.into(), Reply::array(elements)])))
    }
}

struct ElementMove<'a> {
    source: &'a Bytes,
    destination: &'a Bytes,
    from: End,
    to: End,
}

impl<'a> ElementMove<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Self> {
        Ok(Self {
            source: args.bytes()?,
            destination: args.bytes()?,
            from: End::parse(args)?,
            to: End::parse(args)?,
        })
    }

    fn right_to_left(args: &mut Args<'a>) -> Result<Self> {
        Ok(Self { source: args.bytes()?, destination: args.bytes()?, from: End::Right, to: End::Left })
    }

    /// The type of the destination matters only if there is an element to move.
    fn run(&self, db: Database<'_>) -> Result<Option<Bytes>> {
        let mut taken = take(&open(db, self.source)?, self.from, 1)?;
        if !taken.is_empty() {
            push_all(&open(db, self.destination)?, &taken, self.to)?;
        }
        Ok(taken.pop())
    }

    fn run_or_block(&self, context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
        let timeout = args.timeout()?;
        // In a transaction or a script, Redis replies like the non-blocking variant of the command.
        let timeout_reply = if context.is_nested.get() { Reply::Null } else { Reply::NullArray };
        let blocked = || {
            CommandError::blocked(std::slice::from_ref(self.source), KeyType::List, timeout, timeout_reply)
        };
        self.run(context.db())?.map(Reply::Bulk).ok_or_else(blocked)
    }
}
