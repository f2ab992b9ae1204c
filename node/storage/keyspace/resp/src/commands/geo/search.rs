//! GEOSEARCH, GEOSEARCHSTORE and the older GEORADIUS commands.

use rung_cache::{Collection, Expiry, SortedSet};

use super::hash::Point;
use super::{parse_point, parse_unit, position, write_distance, write_point};
use crate::commands::{Call, Options};
use crate::protocol::{Args, Outcome, Refusal, Reply, is, number};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Radius { by_member: bool, may_store: bool },
    Search { stores: bool },
}

/// An area around the center, in meters.
#[derive(Clone, Copy)]
enum Shape {
    Circle { radius: f64 },
    Box { half_width: f64, half_height: f64 },
}

#[derive(Default)]
struct Query<'a> {
    /// It stays unknown if it is a member of a missing key.
    center: Option<Point>,
    is_from_member: Option<bool>,
    shape: Option<Shape>,
    /// Meters per unit of the reply.
    unit: f64,
    is_descending: Option<bool>,
    count: Option<usize>,
    /// Any `count` matches will do, not only the nearest.
    takes_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_point: bool,
    destination: Option<&'a [u8]>,
    stores_distance: bool,
}

struct Match<'a> {
    member: &'a [u8],
    score: f64,
    distance: f64,
}

fn length(options: &mut Options, what: &str) -> Result<f64, Refusal> {
    let length = number::float(options.value()?);
    length.ok_or_else(|| Refusal::Other(format!("ERR need numeric {what}").into()))
}

impl<'a> Query<'a> {
    fn read_member(&mut self, options: &mut Options, set: Option<&SortedSet>) -> Outcome {
        (self.center, self.is_from_member) = (position(set, options.value()?), Some(true));
        if set.is_some() && self.center.is_none() {
            return Err(Refusal::text("ERR could not decode requested zset member"));
        }
        Ok(())
    }

    fn read_point(&mut self, options: &mut Options) -> Outcome {
        self.center = Some(parse_point(options.value()?, options.value()?)?);
        self.is_from_member = Some(false);
        Ok(())
    }

    fn read_circle(&mut self, options: &mut Options) -> Outcome {
        let radius = length(options, "radius")?;
        if radius < 0.0 {
            return Err(Refusal::text("ERR radius cannot be negative"));
        }
        self.unit = parse_unit(options.value()?)?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit });
        Ok(())
    }

    fn read_box(&mut self, options: &mut Options) -> Outcome {
        let (width, height) = (length(options, "width")?, length(options, "height")?);
        if width < 0.0 || height < 0.0 {
            return Err(Refusal::text("ERR height or width cannot be negative"));
        }
        self.unit = parse_unit(options.value()?)?;
        let (half_width, half_height) = (width * self.unit / 2.0, height * self.unit / 2.0);
        self.shape = Some(Shape::Box { half_width, half_height });
        Ok(())
    }

    fn read_options(
        &mut self,
        form: Form,
        mut options: Options<'a>,
        set: Option<&SortedSet>,
    ) -> Outcome {
        let is_search = matches!(form, Form::Search { .. });
        while let Some(option) = options.next() {
            let left = options.left();
            let is_box = self.shape.map(|shape| matches!(shape, Shape::Box { .. }));
            match &*option.to_ascii_lowercase() {
                b"withdist" => self.with_distance = true,
                b"withhash" => self.with_hash = true,
                b"withcoord" => self.with_point = true,
                b"any" => self.takes_any = true,
                b"asc" => self.is_descending = Some(false),
                b"desc" => self.is_descending = Some(true),
                b"count" => match options.integer()? {
                    ..=0 => return Err(Refusal::text("ERR COUNT must be > 0")),
                    count => self.count = Some(count as usize),
                },
                b"store" | b"storedist" if matches!(form, Form::Radius { may_store: true, .. }) => {
                    self.destination = Some(options.value()?);
                    self.stores_distance = is(option, "storedist");
                }
                b"storedist" if form == (Form::Search { stores: true }) => {
                    self.stores_distance = true;
                }
                _ if !is_search => return Err(Refusal::Syntax),
                b"frommember" if self.is_from_member != Some(false) => {
                    self.read_member(&mut options, set)?;
                }
                b"fromlonlat" if self.is_from_member != Some(true) => {
                    self.read_point(&mut options)?
                }
                b"byradius" if left >= 2 && is_box != Some(true) => {
                    self.read_circle(&mut options)?
                }
                b"bybox" if left >= 3 && is_box != Some(false) => self.read_box(&mut options)?,
                _ => return Err(Refusal::Syntax),
            }
        }
        Ok(())
    }

    fn check(&self, form: Form, name: &[u8]) -> Outcome {
        let name = String::from_utf8_lossy(name);
        let text = if self.destination.is_some() && self.extras() > 0 {
            let is_search = matches!(form, Form::Search { .. });
            let what = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if self.is_from_member.is_none() {
            format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
        } else if self.shape.is_none() && matches!(form, Form::Search { .. }) {
            format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {name}")
        } else if self.takes_any && self.count.is_none() {
            "ERR the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(Refusal::Other(text.into()))
    }

    fn extras(&self) -> usize {
        [self.with_distance, self.with_hash, self.with_point].map(usize::from).iter().sum()
    }

    fn run<'s>(&self, set: Option<&'s SortedSet>) -> Vec<Match<'s>> {
        let (Some(set), Some(center), Some(shape)) = (set, self.center, self.shape) else {
            return Vec::new();
        };
        let ranges = match shape {
            Shape::Circle { radius } => center.covering_scores(radius, radius),
            Shape::Box { half_width, half_height } => {
                center.covering_scores(half_width, half_height)
            }
        };
        let rank = |limit: u64| set.count_while(|score, _| score < limit as f64);
        let candidates = ranges.into_iter().flat_map(|it| set.range(rank(it.start)..rank(it.end)));
        let matches = candidates.filter_map(|(member, score)| {
            let point = Point::from_score(score);
            let distance = center.distance(point);
            let is_inside = match shape {
                Shape::Circle { radius } => distance <= radius,
                Shape::Box { half_width, half_height } => {
                    let abeam = Point { latitude: point.latitude, ..center };
                    center.north_south_distance(point) <= half_height
                        && abeam.distance(point) <= half_width
                }
            };
            is_inside.then_some(Match { member, score, distance: distance / self.unit })
        });
        let count = self.count.unwrap_or(usize::MAX);
        let mut matches: Vec<_> =
            matches.take(if self.takes_any { count } else { usize::MAX }).collect();
        if self.is_descending.is_some() || self.count.is_some() && !self.takes_any {
            matches.sort_by(|left, right| left.distance.total_cmp(&right.distance));
        }
        if self.is_descending == Some(true) {
            matches.reverse();
        }
        matches.truncate(count);
        matches
    }

    fn write(&self, found: &Match, reply: &mut Reply) {
        if self.extras() > 0 {
            reply.array(1 + self.extras());
        }
        reply.bulk(found.member);
        if self.with_distance {
            write_distance(reply, found.distance);
        }
        if self.with_hash {
            reply.int(found.score as i64);
        }
        if self.with_point {
            write_point(reply, Point::from_score(found.score));
        }
    }
}

fn search(call: &mut Call, form: Form) -> Outcome {
    let (args, stores) = (call.args, form == Form::Search { stores: true });
    let source = 1 + usize::from(stores);
    let mut options = call.options(source + 1);
    let set = call.store.read::<SortedSet>(call.key(source))?;
    let mut query = Query { destination: stores.then(|| args.at(1)), ..Query::default() };
    match form {
        Form::Radius { by_member: true, .. } => {
            query.read_member(&mut options, set)?;
            if set.is_some() {
                query.read_circle(&mut options)?;
            } else {
                // Redis does not check the radius and the unit then.
                _ = (options.next(), options.next());
            }
        }
        Form::Radius { by_member: false, .. } => {
            query.read_point(&mut options)?;
            query.read_circle(&mut options)?;
        }
        Form::Search { .. } => {}
    }
    query.read_options(form, options, set)?;
    query.check(form, args.at(0))?;
    let matches = query.run(set);
    let Some(destination) = query.destination else {
        call.reply.array(matches.len());
        matches.iter().for_each(|found| query.write(found, call.reply));
        return Ok(());
    };
    let mut result = SortedSet::default();
    for Match { member, score, distance } in matches {
        result.set(member, if query.stores_distance { distance } else { score });
    }
    call.reply.count(result.len());
    if result.is_empty() {
        call.store.remove(call.key_of(destination));
    } else {
        call.store.put_object(call.key_of(destination), result.into_object(), Expiry::Never);
    }
    Ok(())
}

/// GEORADIUS, GEORADIUSBYMEMBER and their read-only forms.
pub fn georadius(call: &mut Call) -> Outcome {
    let name = call.name();
    let (by_member, may_store) = (name.contains("bymember"), !name.ends_with("_ro"));
    search(call, Form::Radius { by_member, may_store })
}

pub fn geosearch(call: &mut Call) -> Outcome {
    search(call, Form::Search { stores: false })
}

pub fn geosearchstore(call: &mut Call) -> Outcome {
    search(call, Form::Search { stores: true })
}

/// The position of the destination among the arguments of GEORADIUS or GEORADIUSBYMEMBER.
pub fn destination(args: Args) -> Option<usize> {
    let (mut place, mut found) = (5, None);
    while place + 1 < args.len() {
        if is(args.at(place), "store") || is(args.at(place), "storedist") {
            place += 1;
            found = Some(place);
        }
        place += 1;
    }
    found
}
