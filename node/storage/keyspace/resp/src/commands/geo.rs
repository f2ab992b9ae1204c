//! Geospatial indexes: sorted sets whose scores are geohashes.

mod hash;
pub mod search;

use rung_cache::SortedSet;

use crate::commands::geo::hash::Point;
use crate::commands::{Call, sorted_sets};
use crate::protocol::{Outcome, OwnArgs, Refusal, Reply, is, number};

fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Refusal> {
    let degrees = |word| number::float(word).ok_or(Refusal::NotAFloat);
    let (longitude, latitude) = (degrees(longitude)?, degrees(latitude)?);
    Point::new(longitude, latitude).ok_or_else(|| {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        Refusal::Other(text.into())
    })
}

/// The meters in a unit.
fn parse_unit(word: &[u8]) -> Result<f64, Refusal> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let unit = units.into_iter().find(|(name, _)| is(word, name)).map(|(_, meters)| meters);
    unit.ok_or(Refusal::text("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn position(set: Option<&SortedSet>, member: &[u8]) -> Option<Point> {
    set?.score(member).map(Point::from_score)
}

fn write_distance(reply: &mut Reply, distance: f64) {
    reply.bulk(format!("{distance:.4}").as_bytes());
}

fn write_point(reply: &mut Reply, point: Point) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        let text = format!("{degrees:.17}");
        reply.decimal(text.trim_end_matches('0').trim_end_matches('.'));
    }
}

pub fn geoadd(call: &mut Call) -> Outcome {
    let is_option = |word: &&[u8]| ["nx", "xx", "ch"].iter().any(|option| is(word, option));
    let options = call.args.from(2).take_while(is_option);
    let has = |option| options.clone().any(|word| is(word, option));
    let first = 2 + options.clone().count();
    if !(call.args.len() - first).is_multiple_of(3) || has("nx") && has("xx") {
        return Err(Refusal::Syntax);
    }
    let mut zadd = OwnArgs::default();
    call.args.from(0).take(first).for_each(|word| zadd.push(word));
    for at in (first..call.args.len()).step_by(3) {
        zadd.push(parse_point(call.arg(at), call.arg(at + 1))?.score().to_string().as_bytes());
        zadd.push(call.arg(at + 2));
    }
    sorted_sets::zadd(&mut call.with_args(zadd.args()))
}

pub fn geopos(call: &mut Call) -> Outcome {
    let set = call.store.read::<SortedSet>(call.key(1))?;
    call.reply.array(call.args.len() - 2);
    for member in call.args.from(2) {
        match position(set, member) {
            Some(point) => write_point(call.reply, point),
            None => call.reply.null_array(),
        }
    }
    Ok(())
}

pub fn geohash(call: &mut Call) -> Outcome {
    let set = call.store.read::<SortedSet>(call.key(1))?;
    call.reply.array(call.args.len() - 2);
    for member in call.args.from(2) {
        call.reply.bulk_or_null(position(set, member).map(Point::standard_hash).as_deref());
    }
    Ok(())
}

pub fn geodist(call: &mut Call) -> Outcome {
    if call.args.len() > 5 {
        return Err(Refusal::Syntax);
    }
    let unit = call.args.get(4).map_or(Ok(1.0), parse_unit)?;
    let (from, to) = (call.arg(2), call.arg(3));
    let set = call.store.read::<SortedSet>(call.key(1))?;
    match position(set, from).zip(position(set, to)) {
        Some((from, to)) => write_distance(call.reply, from.distance(to) / unit),
        None => call.reply.null(),
    }
    Ok(())
}
