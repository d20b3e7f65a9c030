//! `GEOSEARCH` and its older forms.

use bytes::Bytes;

use super::area::{Area, Shape};
use super::geohash::Point;
use super::{distance_reply, parse_point, parse_unit, point_reply, position};
use crate::args::Args;
use crate::commands::sorted_sets::{self, SortedSet};
use crate::context::Context;
use crate::error::{CommandError, Result, SYNTAX};
use crate::number::parse_float;
use crate::reply::Reply;

/// Determines which options a command accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SearchSyntax {
    Radius,
    RadiusReadOnly,
    Search,
    SearchStore,
}

#[derive(Clone, Copy)]
enum Center<'a> {
    Point(Point),
    Member(&'a Bytes),
}

#[derive(Clone, Copy)]
struct ShapeWithUnit {
    shape: Shape,
    /// In meters. Distances in the result have this unit.
    unit: f64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SortOrder {
    NearestFirst,
    FarthestFirst,
}

#[derive(Default)]
struct SearchOptions<'a> {
    center: Option<Center<'a>>,
    shape: Option<ShapeWithUnit>,
    order: Option<SortOrder>,
    count: Option<usize>,
    /// Stop after the first `count` matches, even if they are not the nearest ones.
    any: bool,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    destination: Option<&'a Bytes>,
    store_distance: bool,
}

struct SearchMatch {
    member: Bytes,
    score: f64,
    /// In the unit of the request.
    distance: f64,
}

pub fn geosearch(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    SearchOptions::default().parse(args, SearchSyntax::Search)?.run(context, key, args.name)
}

pub fn geosearchstore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let options = SearchOptions { destination: Some(args.bytes()?), ..SearchOptions::default() };
    let key = args.bytes()?;
    options.parse(args, SearchSyntax::SearchStore)?.run(context, key, args.name)
}

pub fn georadius(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    search_radius(context, args.bytes()?, Center::Point(parse_point(args)?), args, SearchSyntax::Radius)
}

pub fn georadius_ro(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    search_radius(
        context,
        args.bytes()?,
        Center::Point(parse_point(args)?),
        args,
        SearchSyntax::RadiusReadOnly,
    )
}

pub fn georadiusbymember(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    search_radius(context, args.bytes()?, Center::Member(args.bytes()?), args, SearchSyntax::Radius)
}

pub fn georadiusbymember_ro(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    search_radius(context, args.bytes()?, Center::Member(args.bytes()?), args, SearchSyntax::RadiusReadOnly)
}

fn search_radius<'a>(
    context: &Context<'_>,
    key: &Bytes,
    center: Center<'a>,
    args: &mut Args<'a>,
    syntax: SearchSyntax,
) -> Result<Reply> {
    let options =
        SearchOptions { center: Some(center), shape: Some(parse_circle(args)?), ..SearchOptions::default() };
    options.parse(args, syntax)?.run(context, key, args.name)
}

impl<'a> SearchOptions<'a> {
    fn parse(mut self, args: &mut Args<'a>, syntax: SearchSyntax) -> Result<Self> {
        while let Some(keyword) = args.optional() {
            self.parse_option(&keyword.to_ascii_uppercase(), args, syntax)?;
        }
        if self.destination.is_some() && self.has_details() {
            let store =
                if syntax == SearchSyntax::Radius { "STORE option in GEORADIUS" } else { "GEOSEARCHSTORE" };
            let text = format!("ERR {store} is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
            return Err(CommandError::new(text));
        }
        if self.any && self.count.is_none() {
            return Err(CommandError::fixed("ERR the ANY argument requires COUNT argument"));
        }
        if self.count.is_some() && !self.any {
            self.order.get_or_insert(SortOrder::NearestFirst);
        }
        Ok(self)
    }

    fn parse_option(&mut self, keyword: &[u8], args: &mut Args<'a>, syntax: SearchSyntax) -> Result<()> {
        match keyword {
            b"FROMLONLAT" if self.center.is_none() => self.center = Some(Center::Point(parse_point(args)?)),
            b"FROMMEMBER" if self.center.is_none() => self.center = Some(Center::Member(args.bytes()?)),
            b"BYRADIUS" if self.shape.is_none() => self.shape = Some(parse_circle(args)?),
            b"BYBOX" if self.shape.is_none() => self.shape = Some(parse_rectangle(args)?),
            b"ASC" => self.order = Some(SortOrder::NearestFirst),
            b"DESC" => self.order = Some(SortOrder::FarthestFirst),
            b"COUNT" => {
                let count = usize::try_from(args.integer()?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(CommandError::fixed("ERR COUNT must be > 0"))?);
            }
            b"ANY" => self.any = true,
            b"WITHDIST" => self.with_distance = true,
            b"WITHHASH" => self.with_hash = true,
            b"WITHCOORD" => self.with_coordinates = true,
            b"STORE" | b"STOREDIST" if syntax == SearchSyntax::Radius => {
                (self.destination, self.store_distance) = (Some(args.bytes()?), keyword == b"STOREDIST");
            }
            b"STOREDIST" if syntax == SearchSyntax::SearchStore => self.store_distance = true,
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_coordinates
    }

    fn run(&self, context: &Context<'_>, key: &Bytes, command: &str) -> Result<Reply> {
        let missing = |options| {
            CommandError::new(format!("ERR exactly one of {options} can be specified for {command}"))
        };
        let center = self.center.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
        let ShapeWithUnit { shape, unit } = self.shape.ok_or_else(|| missing("BYRADIUS and BYBOX"))?;
        let set = SortedSet::open(context.db(), key)?;
        let matches = match set.len()? {
            0 => Vec::new(),
            _ => self.sort_and_limit(self.find(&set, Area { center: center.locate(&set)?, shape }, unit)?),
        };
        let Some(destination) = self.destination else {
            return Ok(Reply::array(matches.into_iter().map(|found| self.match_reply(found))));
        };
        let element = |found: SearchMatch| {
            (found.member, if self.store_distance { found.distance } else { found.score })
        };
        sorted_sets::store(context.db(), destination, &matches.into_iter().map(element).collect::<Vec<_>>())
    }

    fn find(&self, set: &SortedSet<'_>, area: Area, unit: f64) -> Result<Vec<SearchMatch>> {
        let mut matches = Vec::new();
        for scores in area.score_ranges() {
            for element in set.iter(set.count_below(scores.start)?..set.count_below(scores.end)?)? {
                let (member, score) = element?;
                let point = Point::from_score(score);
                if area.contains(point) {
                    matches.push(SearchMatch { member, score, distance: area.center.distance(point) / unit });
                }
                if self.any && self.count == Some(matches.len()) {
                    return Ok(matches);
                }
            }
        }
        Ok(matches)
    }

    fn sort_and_limit(&self, mut matches: Vec<SearchMatch>) -> Vec<SearchMatch> {
        match self.order {
            Some(SortOrder::NearestFirst) => matches.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
            Some(SortOrder::FarthestFirst) => matches.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
            None => {}
        }
        matches.truncate(self.count.unwrap_or(usize::MAX));
        matches
    }

    fn match_reply(&self, found: SearchMatch) -> Reply {
        if !self.has_details() {
            return found.member.into();
        }
        let parts = [
            Some(found.member.into()),
            self.with_distance.then(|| distance_reply(found.distance)),
            self.with_hash.then_some(Reply::Integer(found.score as i64)),
            self.with_coordinates.then(|| point_reply(Point::from_score(found.score))),
        ];
        Reply::array(parts.into_iter().flatten())
    }
}

impl Center<'_> {
    fn locate(self, set: &SortedSet<'_>) -> Result<Point> {
        match self {
            Self::Point(point) => Ok(point),
            Self::Member(member) => position(set, member)?
                .ok_or(CommandError::fixed("ERR could not decode requested zset member")),
        }
    }
}

fn parse_circle(args: &mut Args<'_>) -> Result<ShapeWithUnit> {
    let radius = parse_length(args, "ERR need numeric radius")?;
    if radius < 0.0 {
        return Err(CommandError::fixed("ERR radius cannot be negative"));
    }
    let unit = parse_unit(args)?;
    Ok(ShapeWithUnit { shape: Shape::Circle { radius: radius * unit }, unit })
}

fn parse_rectangle(args: &mut Args<'_>) -> Result<ShapeWithUnit> {
    let width = parse_length(args, "ERR need numeric width")?;
    let height = parse_length(args, "ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::fixed("ERR height or width cannot be negative"));
    }
    let unit = parse_unit(args)?;
    Ok(ShapeWithUnit { shape: Shape::Rectangle { width: width * unit, height: height * unit }, unit })
}

fn parse_length(args: &mut Args<'_>, error: &'static str) -> Result<f64> {
    parse_float(args.bytes()?).ok_or(CommandError::fixed(error))
}
