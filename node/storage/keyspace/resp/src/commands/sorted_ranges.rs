//! Parts of sorted sets: by rank, by score, by name.

use std::ops::Range;

use rung_cache::{Collection, Expiry, SortedSet};

use crate::commands::sorted_sets::write_members;
use crate::commands::{Call, Options, range};
use crate::protocol::{Outcome, Refusal, number};

/// One end of a part.
#[derive(Clone, Copy)]
enum Edge<'a> {
    Rank(i64),
    Score {
        score: f64,
        excluded: bool,
    },
    Name {
        name: &'a [u8],
        excluded: bool,
    },
    /// Before the first name, or behind the last one.
    Lowest,
    Highest,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

impl By {
    fn edge(self, word: &[u8]) -> Result<Edge<'_>, Refusal> {
        match (self, word) {
            (Self::Rank, _) => number::integer(word).map(Edge::Rank).ok_or(Refusal::NotAnInteger),
            (Self::Score, _) => {
                let (excluded, text) =
                    word.strip_prefix(b"(").map_or((false, word), |it| (true, it));
                let score = number::float(text);
                let score = score.ok_or(Refusal::text("ERR min or max is not a float"))?;
                Ok(Edge::Score { score, excluded })
            }
            (Self::Name, b"-") => Ok(Edge::Lowest),
            (Self::Name, b"+") => Ok(Edge::Highest),
            (Self::Name, [b'(', name @ ..]) => Ok(Edge::Name { name, excluded: true }),
            (Self::Name, [b'[', name @ ..]) => Ok(Edge::Name { name, excluded: false }),
            _ => Err(Refusal::text("ERR min or max not valid string range item")),
        }
    }
}

/// Members from one edge to another, the last ones first if it is reversed.
#[derive(Clone, Copy)]
struct Part<'a> {
    from: Edge<'a>,
    to: Edge<'a>,
    is_reversed: bool,
    skip: usize,
    take: usize,
}

impl<'a> Part<'a> {
    fn new(by: By, first: &'a [u8], last: &'a [u8], is_reversed: bool) -> Result<Self, Refusal> {
        // By rank, the first one is given first in either direction.
        let swaps = is_reversed && by != By::Rank;
        let (from, to) = if swaps { (last, first) } else { (first, last) };
        let (from, to) = (by.edge(from)?, by.edge(to)?);
        Ok(Self { from, to, is_reversed, skip: 0, take: usize::MAX })
    }

    /// The ranks of its members.
    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let length = set.len();
        if let (Edge::Rank(first), Edge::Rank(last)) = (self.from, self.to) {
            let ranks = range(first, last, length);
            return if self.is_reversed { length - ranks.end..length - ranks.start } else { ranks };
        }
        let start = match self.from {
            Edge::Score { score, excluded } => {
                set.count_while(|it, _| it < score || excluded && it == score)
            }
            Edge::Name { name, excluded } => {
                set.count_while(|_, it| it < name || excluded && it == name)
            }
            Edge::Highest => length,
            Edge::Lowest | Edge::Rank(_) => 0,
        };
        let end = match self.to {
            Edge::Score { score, excluded } => {
                set.count_while(|it, _| it < score || !excluded && it == score)
            }
            Edge::Name { name, excluded } => {
                set.count_while(|_, it| it < name || !excluded && it == name)
            }
            Edge::Lowest => 0,
            Edge::Highest | Edge::Rank(_) => length,
        };
        let end = end.max(start);
        let skip = self.skip.min(end - start);
        let take = self.take.min(end - start - skip);
        if self.is_reversed {
            end - skip - take..end - skip
        } else {
            start + skip..start + skip + take
        }
    }

    /// LIMIT, of which the second number may be negative for all.
    fn limit(&mut self, options: &mut Options) -> Result<(), Refusal> {
        let (skip, take) = (options.integer()?, options.integer()?);
        // One that is negative skips everything.
        self.skip = usize::try_from(skip).unwrap_or(usize::MAX);
        self.take = usize::try_from(take).unwrap_or(usize::MAX);
        Ok(())
    }
}

fn write(call: &mut Call, part: Part, with_scores: bool) -> Outcome {
    let Some(set) = call.store.read::<SortedSet>(call.key(1))? else {
        call.reply.array(0);
        return Ok(());
    };
    let members = set.range(part.ranks(set));
    let length = members.len();
    if part.is_reversed {
        write_members(call.reply, length, members.rev(), with_scores);
    } else {
        write_members(call.reply, length, members, with_scores);
    }
    Ok(())
}

/// By what a command selects, and in which direction, if its name says so.
type Named = Option<(By, bool)>;

/// Reads everything from the first edge on. The scores can only be asked for if they are
/// shown.
fn parse<'a>(
    call: &Call<'a>,
    first: usize,
    shows: bool,
    named: Named,
) -> Result<(Part<'a>, bool), Refusal> {
    let mut options = call.options(first + 2);
    let (mut by, mut is_reversed) = named.unwrap_or((By::Rank, false));
    let (mut with_scores, mut limit) = (false, None);
    while !options.is_done() {
        if shows && options.take("withscores") {
            with_scores = true;
        } else if options.left() > 2 && options.take("limit") {
            limit = Some(options);
            options.integer()?;
            options.integer()?;
        } else if named.is_none() && options.take("byscore") {
            by = By::Score;
        } else if named.is_none() && options.take("bylex") {
            by = By::Name;
        } else if named.is_none() && options.take("rev") {
            is_reversed = true;
        } else {
            return Err(Refusal::Syntax);
        }
    }
    if limit.is_some() && by == By::Rank {
        return Err(Refusal::text(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if with_scores && by == By::Name {
        return Err(Refusal::text(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    let mut part = Part::new(by, call.arg(first), call.arg(first + 1), is_reversed)?;
    if let Some(mut limit) = limit {
        part.limit(&mut limit)?;
    }
    Ok((part, with_scores))
}

pub fn zrange(call: &mut Call) -> Outcome {
    let (part, with_scores) = parse(call, 2, true, None)?;
    write(call, part, with_scores)
}

pub fn zrangestore(call: &mut Call) -> Outcome {
    let (part, _) = parse(call, 3, false, None)?;
    let mut result = SortedSet::default();
    if let Some(set) = call.store.read::<SortedSet>(call.key(2))? {
        set.range(part.ranks(set)).for_each(|(name, score)| _ = result.set(name, score));
    }
    store(call, result);
    Ok(())
}

/// Gives the first key a set, and replies how long it is.
pub fn store(call: &mut Call, set: SortedSet) {
    let length = set.len();
    if length == 0 {
        call.store.remove(call.key(1));
    } else {
        call.store.put_object(call.key(1), set.into_object(), Expiry::Never);
    }
    call.reply.count(length);
}

fn named(call: &mut Call, by: By, is_reversed: bool) -> Outcome {
    let (part, with_scores) = parse(call, 2, true, Some((by, is_reversed)))?;
    write(call, part, with_scores)
}

pub fn zrevrange(call: &mut Call) -> Outcome {
    named(call, By::Rank, true)
}

pub fn zrangebyscore(call: &mut Call) -> Outcome {
    named(call, By::Score, false)
}

pub fn zrevrangebyscore(call: &mut Call) -> Outcome {
    named(call, By::Score, true)
}

pub fn zrangebylex(call: &mut Call) -> Outcome {
    named(call, By::Name, false)
}

pub fn zrevrangebylex(call: &mut Call) -> Outcome {
    named(call, By::Name, true)
}

fn count(call: &mut Call, by: By) -> Outcome {
    let part = Part::new(by, call.arg(2), call.arg(3), false)?;
    let set = call.store.read::<SortedSet>(call.key(1))?;
    call.reply.count(set.map_or(0, |set| part.ranks(set).len()));
    Ok(())
}

pub fn zcount(call: &mut Call) -> Outcome {
    count(call, By::Score)
}

pub fn zlexcount(call: &mut Call) -> Outcome {
    count(call, By::Name)
}

fn remove(call: &mut Call, by: By) -> Outcome {
    let part = Part::new(by, call.arg(2), call.arg(3), false)?;
    let removed = call.store.edit(call.key(1), |set: &mut SortedSet| {
        let names = set.range(part.ranks(set)).map(|(name, _)| Box::from(name));
        let names: Vec<Box<[u8]>> = names.collect();
        names.iter().for_each(|name| _ = set.remove(name));
        names.len()
    })?;
    call.reply.count(removed.unwrap_or(0));
    Ok(())
}

pub fn zremrangebyrank(call: &mut Call) -> Outcome {
    remove(call, By::Rank)
}

pub fn zremrangebyscore(call: &mut Call) -> Outcome {
    remove(call, By::Score)
}

pub fn zremrangebylex(call: &mut Call) -> Outcome {
    remove(call, By::Name)
}
