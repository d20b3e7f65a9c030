//! `SORT`, for lists, sets and sorted sets.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;

use super::sorted_sets::{self, SortedSet};
use super::{hashes, lists, sets};
use crate::args::Args;
use crate::context::{Command, Context, KeyPositions};
use crate::error::{CommandError, Result, SYNTAX, WRONG_TYPE};
use crate::number::parse_float;
use crate::reply::Reply;
use crate::storage::KeyType;

pub const COMMANDS: &[Command] = &[
    Command::write("sort", -2, sort, "Sort the elements of a collection, and return or store them")
        .key_positions(KeyPositions::Sort(keys)),
    Command::read("sort_ro", -2, sort_ro, "Sort the elements of a collection, and return them"),
];

/// Derives a value from an element.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Pattern<'a> {
    /// `#`
    #[default]
    Element,
    /// A pattern without `*` never has a value.
    Constant,
    /// `prefix*suffix` names a string, and `prefix*suffix->field` names a field of a hash.
    Lookup { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    fn parse(text: &'a [u8]) -> Self {
        match split_once(text, b"*") {
            None => Self::Constant,
            Some((prefix, rest)) => match split_once(rest, b"->") {
                Some((suffix, field @ [_, ..])) => Self::Lookup { prefix, suffix, field: Some(field) },
                _ => Self::Lookup { prefix, suffix: rest, field: None },
            },
        }
    }

    /// A key of the wrong type counts as missing.
    fn value(self, context: &Context<'_>, element: &Bytes) -> Result<Option<Bytes>> {
        let Self::Lookup { prefix, suffix, field } = self else {
            return Ok((self == Self::Element).then(|| element.clone()));
        };
        let key = Bytes::from([prefix, element, suffix].concat());
        context.storage.charge(key.len())?;
        match (context.db().info(&key)?.map(|info| info.key_type), field) {
            (Some(KeyType::String), None) => Ok(context.db().string(&key)?.map(|string| string.value)),
            (Some(KeyType::Hash), Some(field)) => hashes::field(context, &key, field),
            _ => Ok(None),
        }
    }
}

fn split_once<'a>(text: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let position = text.windows(separator.len()).position(|window| window == separator)?;
    Some((text.get(..position)?, text.get(position + separator.len()..)?))
}

#[derive(PartialEq, PartialOrd)]
enum Weight {
    /// Never NaN.
    Number(f64),
    Text(Option<Bytes>),
}

impl Weight {
    /// A missing or empty value counts as zero.
    fn number(value: Option<Bytes>) -> Result<Self> {
        let number = value
            .filter(|text| !text.is_empty())
            .map_or(Some(0.0), |text| parse_float(text.trim_ascii_start()));
        number
            .map(Self::Number)
            .ok_or(CommandError::fixed("ERR One or more scores can't be converted into double"))
    }
}

#[derive(Default)]
struct SortOptions<'a> {
    /// `Constant` keeps the order of the collection.
    by: Pattern<'a>,
    get: Vec<Pattern<'a>>,
    is_alphabetic: bool,
    is_descending: bool,
    offset: u64,
    count: Option<u64>,
    destination: Option<&'a Bytes>,
}

impl<'a> SortOptions<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Self> {
        let mut options = Self::default();
        while !args.is_empty() {
            if let Some(is_descending) = args.one_of(&[("asc", false), ("desc", true)]) {
                options.is_descending = is_descending;
            } else if args.keyword("alpha") {
                options.is_alphabetic = true;
            } else if args.len() > 2 && args.keyword("limit") {
                options.offset = args.integer()?.try_into().unwrap_or(0);
                options.count = args.integer()?.try_into().ok();
            } else if args.keyword("by") {
                options.by = Pattern::parse(args.bytes()?);
            } else if args.keyword("get") {
                let text = args.bytes()?;
                options.get.push(if text == "#" { Pattern::Element } else { Pattern::parse(text) });
            } else if args.keyword("store") {
                options.destination = Some(args.bytes()?);
            } else {
                return Err(SYNTAX);
            }
        }
        if options.get.is_empty() {
            options.get.push(Pattern::Element);
        }
        Ok(options)
    }

    fn run(&self, context: &Context<'_>, key: &Bytes) -> Result<Vec<Option<Bytes>>> {
        let mut elements = self.select(context, key)?;
        if self.is_descending {
            elements.reverse();
        }
        let lookups =
            elements.iter().flat_map(|element| self.get.iter().map(move |pattern| (pattern, element)));
        lookups
            .map(|(pattern, element)| {
                context.storage.charge(0).and_then(|()| pattern.value(context, element))
            })
            .collect()
    }

    /// The elements within `LIMIT`, in ascending order.
    fn select(&self, context: &Context<'_>, key: &Bytes) -> Result<Vec<Bytes>> {
        let db = context.db();
        let Some(key_type) = db.info(key)?.map(|info| info.key_type) else { return Ok(Vec::new()) };
        let keeps_order = self.by == Pattern::Constant;
        let selected_ranks = || db.collection(key, key_type)?.tree(0).len().map(|len| self.ranks(len));
        let mut elements = match key_type {
            KeyType::List if keeps_order => return lists::range(db, key, selected_ranks()?),
            KeyType::SortedSet if keeps_order => {
                return SortedSet::open(db, key)?
                    .iter(selected_ranks()?)?
                    .map(|element| Ok(element?.0))
                    .collect();
            }
            KeyType::List => lists::all(db, key)?,
            KeyType::Set => sets::all(db, key)?,
            KeyType::SortedSet => sorted_sets::all(db, key)?.into_iter().map(|(member, _)| member).collect(),
            _ => return Err(WRONG_TYPE),
        };
        if !keeps_order {
            elements = self.sorted(context, elements)?;
        } else if key_type == KeyType::Set && (self.destination.is_some() || context.is_nested.get()) {
            // Redis makes the order of a set deterministic if it can affect stored data.
            elements.sort_unstable();
        }
        let ranks = self.ranks(elements.len() as u64);
        Ok(elements.drain(ranks.start as usize..ranks.end as usize).collect())
    }

    /// Elements with equal weights are ordered by their bytes.
    fn sorted(&self, context: &Context<'_>, elements: Vec<Bytes>) -> Result<Vec<Bytes>> {
        let weigh = |element: Bytes| {
            let value = self.by.value(context, &element)?;
            Ok((if self.is_alphabetic { Weight::Text(value) } else { Weight::number(value)? }, element))
        };
        let mut weighted = elements.into_iter().map(weigh).collect::<Result<Vec<_>>>()?;
        weighted.sort_unstable_by(|a, b| a.partial_cmp(b).unwrap_or(Ordering::Equal));
        Ok(weighted.into_iter().map(|(_, element)| element).collect())
    }

    /// The positions that `LIMIT` selects in the ascending order of `len` elements.
    fn ranks(&self, len: u64) -> Range<u64> {
        let start = self.offset.min(len);
        let end = start.saturating_add(self.count.unwrap_or(len)).min(len);
        if self.is_descending { len - end..len - start } else { start..end }
    }
}

/// The keys among the arguments of `SORT`. The keys that its patterns name are not known in advance.
fn keys(arguments: &[Bytes]) -> Option<Vec<&Bytes>> {
    let (key, options) = arguments.split_first()?;
    let options = SortOptions::parse(&mut Args::new("sort", options)).ok()?;
    Some([key].into_iter().chain(options.destination).collect())
}

fn sort(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let options = SortOptions::parse(args)?;
    let values = options.run(context, key)?;
    let Some(destination) = options.destination else { return Ok(Reply::array(values)) };
    let values: Vec<_> = values.into_iter().map(Option::unwrap_or_default).collect();
    context.db().delete(destination)?;
    lists::append(context.db(), destination, &values)?;
    Ok(values.len().into())
}

fn sort_ro(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let options = SortOptions::parse(args)?;
    if options.destination.is_some() {
        return Err(SYNTAX);
    }
    Ok(Reply::array(options.run(context, key)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_name_needs_an_arrow_after_the_star() {
        let lookup = |prefix, suffix, field| Pattern::Lookup { prefix, suffix, field };
        assert!(Pattern::parse(b"a*b->c->d") == lookup(b"a", b"b", Some(b"c->d")));
        assert!(Pattern::parse(b"a->b*") == lookup(b"a->b", b"", None));
        assert!(Pattern::parse(b"**->") == lookup(b"", b"*->", None));
        assert!(Pattern::parse(b"a->b") == Pattern::Constant);
    }
}
