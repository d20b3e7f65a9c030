//! Geospatial indexes. An index is a sorted set whose scores are geohashes.

mod area;
mod geohash;
mod search;

use self::geohash::Point;
use super::sorted_sets::{AddOptions, SortedSet};
use crate::args::Args;
use crate::context::{Command, Context};
use crate::error::{CommandError, Result, SYNTAX};
use crate::reply::Reply;

pub const COMMANDS: &[Command] = &[
    Command::write("geoadd", -5, geoadd, "Add members with their coordinates, or move them"),
    Command::read("geopos", -2, geopos, "Get the coordinates of members"),
    Command::read("geohash", -2, geohash, "Get the positions of members as geohash strings"),
    Command::read("geodist", -4, geodist, "Get the distance between two members"),
    Command::read("geosearch", -7, search::geosearch, "Find the members in a circle or a rectangle"),
    Command::write("geosearchstore", -8, search::geosearchstore, "Write the result of GEOSEARCH to a key")
        .keys(1, 2, 1),
    Command::write("georadius", -6, search::georadius, "Find or copy the members near a point"),
    Command::read("georadius_ro", -6, search::georadius_ro, "Find the members near a point"),
    Command::write(
        "georadiusbymember",
        -5,
        search::georadiusbymember,
        "Find or copy the members near a member",
    ),
    Command::read("georadiusbymember_ro", -5, search::georadiusbymember_ro, "Find the members near a member"),
];

fn geoadd(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let mut options = AddOptions::default();
    while options.parse_basic_flag(args) {}
    if args.is_empty() || !args.len().is_multiple_of(3) || (options.only_new && options.only_existing) {
        return Err(SYNTAX);
    }
    let mut elements = Vec::new();
    while !args.is_empty() {
        let score = parse_point(args)?.score();
        elements.push((args.bytes()?.clone(), score));
    }
    options.add(&SortedSet::open(context.db(), key)?, &elements)
}

fn geopos(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::array(
        positions(context, args)?.into_iter().map(|point| point.map_or(Reply::NullArray, point_reply)),
    ))
}

fn geohash(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::array(positions(context, args)?.into_iter().map(|point| point.map(Point::geohash))))
}

fn geodist(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let from = args.bytes()?;
    let to = args.bytes()?;
    let unit = if args.len() == 1 { parse_unit(args)? } else { 1.0 };
    args.end()?;
    let set = SortedSet::open(context.db(), key)?;
    let points = position(&set, from)?.zip(position(&set, to)?);
    Ok(points.map(|(from, to)| distance_reply(from.distance(to) / unit)).into())
}

/// Looks up the arguments `key [member ...]`.
fn positions(context: &Context<'_>, args: &mut Args<'_>) -> Result<Vec<Option<Point>>> {
    let set = SortedSet::open(context.db(), args.bytes()?)?;
    args.rest().iter().map(|member| position(&set, member)).collect()
}

fn position(set: &SortedSet<'_>, member: &[u8]) -> Result<Option<Point>> {
    Ok(set.score(member)?.map(Point::from_score))
}

fn parse_point(args: &mut Args<'_>) -> Result<Point> {
    let longitude = args.float()?;
    let latitude = args.float()?;
    let invalid =
        || CommandError::new(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"));
    Point::new(longitude, latitude).ok_or_else(invalid)
}

/// Returns the length of the unit in meters.
fn parse_unit(args: &mut Args<'_>) -> Result<f64> {
    args.peek().ok_or(SYNTAX)?;
    let unit = args.one_of(&[("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)]);
    unit.ok_or(CommandError::fixed("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn point_reply(point: Point) -> Reply {
    Reply::array([point.longitude, point.latitude])
}

/// A distance is a string, in RESP3 too.
fn distance_reply(distance: f64) -> Reply {
    format!("{distance:.4}").into()
}
