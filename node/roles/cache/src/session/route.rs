//! Where a command is carried out, and what its parts come to.

use rung_resp::table::{Run, Spec, key_places};
use rung_resp::{Args, OwnArgs, Reply, frames, integer};

use crate::directory::Directory;

/// Bits of a scan's cursor that are the member's own.
const CURSOR: u32 = 32;

/// Where a command is carried out.
pub enum Way {
    Here,
    /// By the member with that number, as it is.
    There(u16),
    /// In parts, each by a member.
    Apart(Vec<(u16, OwnArgs)>, Combine),
    /// Its keys are on several nodes, and it cannot be taken apart.
    Nowhere,
}

/// What is made of the replies to the parts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Combine {
    /// There is one.
    Only,
    /// The first one stands for all.
    First,
    /// Arrays of flags: each is set if it is in any reply.
    Either,
    Sum,
    /// They all say that it is done.
    Done,
    /// One element for each of these, which are the numbers of the parts.
    Each(Vec<usize>),
    /// The elements of all.
    All,
    /// The first one that is something.
    Any,
    /// The reply of each command of a transaction.
    Made(Vec<Made>),
    /// That of a scan of the member with that number, out of so many.
    Scan(u16, usize),
}

/// What the reply to a command of a transaction is made of: the next elements of these parts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Made {
    pub parts: Vec<usize>,
    pub combine: Combine,
}

pub fn way(spec: &Spec, args: Args, directory: &Directory) -> Way {
    if let Run::Own(_) = spec.run {
        return Way::Here;
    }
    let members = directory.members().len() as u16;
    let everywhere =
        |combine| Way::Apart((0..members).map(|it| (it, args.to_owned())).collect(), combine);
    let at = |member| if directory.here() == Some(member) { Way::Here } else { Way::There(member) };
    match spec.name {
        "scan" if directory.version().is_some() => {
            return at(directory.read_cursor(cursor(args).unwrap_or(0)).0);
        }
        _ if members == 1 => return at(0),
        "dbsize" => return everywhere(Combine::Sum),
        "flushall" | "flushdb" => return everywhere(Combine::Done),
        "keys" | "keys.count" => return everywhere(Combine::All),
        "randomkey" => return everywhere(Combine::Any),
        "scan" | "keys.largest" => return scan(args, members),
        _ => {}
    }
    let places = key_places(spec, args);
    let mut owners = places.iter().map(|place| directory.member_of(args.at(*place)));
    match owners.next() {
        Some(first) if owners.all(|owner| owner == first) => at(first),
        // Any node refuses it.
        Some(first) if spec.name.starts_with("mset") && args.len().is_multiple_of(2) => at(first),
        Some(_) => apart(spec, args, &places, directory),
        None => Way::Here,
    }
}

fn apart(spec: &Spec, args: Args, places: &[usize], directory: &Directory) -> Way {
    // How many words belong to a key, and what the replies come to.
    let (words, combine) = match spec.name {
        "del" | "unlink" | "exists" | "touch" => (1, Combine::Sum),
        "mget" => (1, Combine::Each(Vec::new())),
        "mset" => (2, Combine::Done),
        _ => return Way::Nowhere,
    };
    let mut parts: Vec<(u16, OwnArgs)> = Vec::new();
    let mut order = Vec::with_capacity(places.len());
    for place in places {
        let owner = directory.member_of(args.at(*place));
        let number = parts.iter().position(|(member, _)| *member == owner);
        let number = number.unwrap_or_else(|| {
            parts.push((owner, OwnArgs::of([args.at(0)])));
            parts.len() - 1
        });
        (0..words).for_each(|word| parts[number].1.push(args.at(place + word)));
        order.push(number);
    }
    let combine = if matches!(combine, Combine::Each(_)) { Combine::Each(order) } else { combine };
    Way::Apart(parts, combine)
}

fn cursor(args: Args) -> Option<u64> {
    std::str::from_utf8(args.at(1)).ok()?.parse().ok()
}

/// A scan goes through one member after the other, of which its cursor has the number.
fn scan(args: Args, members: u16) -> Way {
    let cursor = cursor(args);
    // What is no cursor is refused by whoever is asked.
    let member = cursor.map_or(0, |cursor| cursor >> CURSOR);
    let member = u16::try_from(member).ok().filter(|member| *member < members).unwrap_or(0);
    let mut part = OwnArgs::default();
    for (place, word) in args.from(0).enumerate() {
        match cursor {
            Some(cursor) if place == 1 => part.push((cursor as u32).to_string().as_bytes()),
            _ => part.push(word),
        }
    }
    Way::Apart(vec![(member, part)], Combine::Scan(member, members.into()))
}

impl Combine {
    /// Writes what the replies come to. An error of one is that of all.
    pub fn write(&self, replies: &[Vec<u8>], reply: &mut Reply) {
        if let Some(error) = replies.iter().find(|reply| frames::is_error(reply)) {
            reply.out.extend_from_slice(error);
            return;
        }
        match self {
            Self::Only => reply.out.extend_from_slice(&replies.concat()),
            Self::First => reply.out.extend(replies.first().into_iter().flatten()),
            Self::Either => {
                let all: Vec<_> = replies.iter().filter_map(|it| frames::elements(it)).collect();
                let count = all.first().map_or(0, Vec::len);
                reply.array(count);
                for place in 0..count {
                    let mut flags = all.iter().filter_map(|flags| flags.get(place));
                    reply.flag(flags.any(|flag| frames::integer(flag) != 0));
                }
            }
            Self::Sum => reply.int(replies.iter().map(|reply| frames::integer(reply)).sum()),
            Self::Done => reply.ok(),
            Self::All => {
                let all = replies.iter().filter_map(|reply| frames::elements(reply)).flatten();
                let all: Vec<&[u8]> = all.collect();
                reply.array(all.len());
                all.into_iter().for_each(|element| reply.out.extend_from_slice(element));
            }
            Self::Any => match replies.iter().find(|reply| frames::text(reply).is_some()) {
                Some(found) => reply.out.extend_from_slice(found),
                None => reply.null(),
            },
            Self::Each(order) => {
                let mut parts: Vec<_> = replies
                    .iter()
                    .map(|reply| frames::elements(reply).unwrap_or_default().into_iter())
                    .collect();
                reply.array(order.len());
                for part in order {
                    match parts[*part].next() {
                        Some(element) => reply.out.extend_from_slice(element),
                        None => reply.null(),
                    }
                }
            }
            // A watched key has changed.
            Self::Made(_) if !replies.iter().all(|it| frames::is_array(it)) => reply.null_array(),
            Self::Made(commands) => {
                let mut parts: Vec<_> = replies
                    .iter()
                    .map(|reply| frames::elements(reply).unwrap_or_default().into_iter())
                    .collect();
                reply.array(commands.len());
                for Made { parts: numbers, combine } in commands {
                    let next = numbers.iter().filter_map(|number| parts[*number].next());
                    combine.write(&next.map(<[u8]>::to_vec).collect::<Vec<_>>(), reply);
                }
            }
            Self::Scan(member, members) => {
                let elements = replies.first().and_then(|reply| frames::elements(reply));
                let Some([cursor, keys]) = elements.as_deref() else { return };
                let cursor = frames::text(cursor).and_then(integer).unwrap_or(0);
                let next = match cursor {
                    0 if usize::from(*member) + 1 < *members => (i64::from(*member) + 1) << CURSOR,
                    0 => 0,
                    cursor => i64::from(*member) << CURSOR | cursor,
                };
                reply.array(2);
                reply.bulk_int(next);
                reply.out.extend_from_slice(keys);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rung_proto::NodeId;
    use rung_resp::table;

    use super::*;
    use crate::directory::Member;

    fn route(line: &str) -> Way {
        let members = (1..4).map(|node| Member { node: NodeId(node), epoch: 1 }).collect();
        let directory = Directory::new(NodeId(1), members);
        let mut args = OwnArgs::default();
        line.split(' ').for_each(|word| args.push(word.as_bytes()));
        way(table::find(args.args().at(0)).unwrap(), args.args(), &directory)
    }

    fn words(args: &OwnArgs) -> String {
        let words: Vec<_> = args.args().from(0).map(String::from_utf8_lossy).collect();
        words.join(" ")
    }

    #[test]
    fn commands_with_keys_on_several_nodes_are_taken_apart_where_that_is_possible() {
        assert!(matches!(route("PING"), Way::Here));
        assert!(matches!(route("SINTER {a}1 {a}2"), Way::Here | Way::There(_)));
        assert!(matches!(route("SINTER a b c d e f"), Way::Nowhere));
        let Way::Apart(parts, Combine::Each(order)) = route("MGET a b c d e f") else { panic!() };
        assert!(parts.len() > 1 && order.len() == 6);
        let mut said: Vec<Vec<u8>> = Vec::new();
        for (_, part) in &parts {
            let mut reply = Reply::new(2);
            reply.array(part.args().len() - 1);
            part.args().from(1).for_each(|key| reply.bulk(key));
            said.push(reply.out);
        }
        let (mut found, mut expected) = (Reply::new(2), Reply::new(2));
        Combine::Each(order).write(&said, &mut found);
        expected.array(6);
        "abcdef".bytes().for_each(|key| expected.bulk(&[key]));
        assert_eq!(found.out, expected.out);
        let Way::Apart(parts, Combine::Done) = route("MSET a 1 b 2 c 3 d 4 e 5") else { panic!() };
        let all: Vec<String> = parts.iter().map(|(_, part)| words(part)).collect();
        assert!(all.iter().any(|part| part.contains("a 1")), "{all:?}");
    }

    #[test]
    fn a_scan_goes_from_one_member_to_the_next() {
        let Way::Apart(parts, combine) = route("SCAN 4294967303 COUNT 5") else { panic!() };
        assert_eq!((parts[0].0, words(&parts[0].1)), (1, "SCAN 7 COUNT 5".to_owned()));
        for (said, cursor) in [("0", "8589934592"), ("9", "4294967305")] {
            let mut reply = Reply::new(2);
            let said = format!("*2\r\n${}\r\n{said}\r\n*0\r\n", said.len()).into_bytes();
            combine.write(&[said], &mut reply);
            let elements = frames::elements(&reply.out).unwrap();
            assert_eq!(frames::text(elements[0]), Some(cursor.as_bytes()));
        }
    }
}
