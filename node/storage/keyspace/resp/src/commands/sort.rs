//! SORT and SORT_RO.

use std::cmp::Ordering;

use rung_cache::{Collection, Expiry, Key, List, Object, Value};

use crate::commands::Call;
use crate::protocol::{Args, Outcome, Refusal, integer, is, number};

struct Request<'a> {
    by: Option<&'a [u8]>,
    gets: Vec<&'a [u8]>,
    offset: usize,
    count: usize,
    is_descending: bool,
    is_alphabetic: bool,
    /// The position of the destination among the arguments.
    store: Option<usize>,
}

impl<'a> Request<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Refusal> {
        let mut request = Self {
            by: None,
            gets: Vec::new(),
            offset: 0,
            count: usize::MAX,
            is_descending: false,
            is_alphabetic: false,
            store: None,
        };
        let mut words = args.from(2);
        while let Some(option) = words.next() {
            let left = words.len();
            let mut value = || words.next().ok_or(Refusal::Syntax);
            match &*option.to_ascii_lowercase() {
                b"asc" => request.is_descending = false,
                b"desc" => request.is_descending = true,
                b"alpha" => request.is_alphabetic = true,
                b"by" => request.by = Some(value()?),
                b"get" => request.gets.push(value()?),
                b"limit" if left >= 2 => {
                    let offset = integer(value()?).ok_or(Refusal::NotAnInteger)?;
                    let count = integer(value()?).ok_or(Refusal::NotAnInteger)?;
                    request.offset = usize::try_from(offset).unwrap_or(0);
                    request.count = usize::try_from(count).unwrap_or(usize::MAX);
                }
                b"store" if is(args.at(0), "sort") => {
                    value()?;
                    request.store = Some(args.len() - left);
                }
                _ => return Err(Refusal::Syntax),
            }
        }
        Ok(request)
    }
}

/// The position of the destination among the arguments.
pub fn destination(args: Args) -> Option<usize> {
    Request::parse(args).ok()?.store
}

/// The string or hash field that a pattern such as `user:*->name` names for an element.
fn look_up(call: &mut Call, pattern: &[u8], element: &[u8]) -> Result<Option<Vec<u8>>, Refusal> {
    if pattern == b"#" {
        return Ok(Some(element.to_vec()));
    }
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    let rest = &pattern[star + 1..];
    let arrow = rest.windows(2).position(|it| it == b"->").filter(|at| at + 2 < rest.len());
    let name = [&pattern[..star], element, &rest[..arrow.unwrap_or(rest.len())]].concat();
    if call.partition.is_some_and(|it| !it.is_here(&name)) {
        return Err(Refusal::CrossSlot);
    }
    Ok(match (call.store.get(Key::new(call.database, &name)), arrow) {
        (Some(Value::Text(text)), None) => Some(text.to_vec()),
        (Some(Value::Object(Object::Hash(hash))), Some(arrow)) => {
            hash.get(&rest[arrow + 2..]).map(<[u8]>::to_vec)
        }
        _ => None,
    })
}

/// Bounds the copies of a command: a pattern can repeat a large value for every element.
fn charge(call: &Call, bytes: &mut usize, copy: Option<&[u8]>) -> Outcome {
    *bytes += size_of::<Vec<u8>>() + copy.map_or(0, <[u8]>::len);
    if *bytes > call.store.config().limit { Err(Refusal::NoMemory) } else { Ok(()) }
}

#[derive(PartialEq, PartialOrd)]
enum Weight {
    Number(f64),
    String(Option<Vec<u8>>),
}

fn weight(value: Option<Vec<u8>>, is_alphabetic: bool) -> Result<Weight, Refusal> {
    if is_alphabetic {
        return Ok(Weight::String(value));
    }
    // As in Redis, a number ends at a NUL byte.
    match value.as_deref().and_then(|text| text.split(|byte| *byte == 0).next()) {
        None | Some([]) => Ok(Weight::Number(0.0)),
        Some(text) => number::float(text.trim_ascii_start())
            .map(Weight::Number)
            .ok_or(Refusal::text("ERR One or more scores can't be converted into double")),
    }
}

/// The elements of the key in the requested order.
fn ordered(call: &mut Call, request: &Request) -> Result<Vec<Vec<u8>>, Refusal> {
    let (mut elements, has_order): (Vec<_>, _) = match call.store.get(call.key(1)) {
        None => return Ok(Vec::new()),
        Some(Value::Object(Object::List(it))) => (it.iter().map(<[u8]>::to_vec).collect(), true),
        Some(Value::Object(Object::Set(it))) => (it.iter().map(<[u8]>::to_vec).collect(), false),
        Some(Value::Object(Object::SortedSet(it))) => {
            (it.iter().map(|(member, _)| member.to_vec()).collect(), true)
        }
        Some(_) => return Err(Refusal::WrongKind),
    };
    // A pattern without `*` turns sorting off.
    if request.by.is_none_or(|pattern| pattern.contains(&b'*')) {
        let (mut weighted, mut bytes) = (Vec::with_capacity(elements.len()), 0);
        for element in elements {
            let value = look_up(call, request.by.unwrap_or(b"#"), &element)?;
            charge(call, &mut bytes, value.as_deref())?;
            weighted.push((weight(value, request.is_alphabetic)?, element));
        }
        weighted.sort_by(|left, right| left.partial_cmp(right).unwrap_or(Ordering::Equal));
        elements = weighted.into_iter().map(|(_, element)| element).collect();
    } else if !has_order {
        elements.sort();
    }
    if request.is_descending {
        elements.reverse();
    }
    Ok(elements)
}

pub fn sort(call: &mut Call) -> Outcome {
    let mut request = Request::parse(call.args)?;
    if request.gets.is_empty() {
        request.gets.push(b"#");
    }
    let (mut results, mut bytes) = (Vec::new(), 0);
    for element in ordered(call, &request)?.iter().skip(request.offset).take(request.count) {
        for pattern in &request.gets {
            let result = look_up(call, pattern, element)?;
            charge(call, &mut bytes, result.as_deref())?;
            results.push(result);
        }
    }
    let Some(destination) = request.store.map(|place| call.key(place)) else {
        call.reply.array(results.len());
        results.iter().for_each(|result| call.reply.bulk_or_null(result.as_deref()));
        return Ok(());
    };
    let mut list = List::default();
    results.iter().for_each(|result| list.push_back(result.as_deref().unwrap_or_default()));
    if list.is_empty() {
        call.store.remove(destination);
    } else {
        call.store.put_object(destination, list.into_object(), Expiry::Never);
    }
    call.reply.count(results.len());
    Ok(())
}
