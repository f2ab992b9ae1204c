//! The commands of memcached's text protocol other than the meta commands.

use super::{
    BAD_CHUNK, BAD_LINE, LONGEST_KEY, LONGEST_TEXT, Progress, Request, Shape, VERSION, command,
    number,
};

const BAD_TIME: &str = "CLIENT_ERROR invalid exptime argument";
const BAD_DELETE: &str = "CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]";
const NO_DELAY: &str = "CLIENT_ERROR flush_all with a delay is not supported";

/// The commands for the store and the form of the reply, or a reply that needs none.
type Translated = Result<(Vec<Vec<Vec<u8>>>, Shape), &'static str>;

/// Reads a command whose line is `name` and `rest`; `after` is where the next line begins.
pub fn parse(name: &[u8], rest: &[&[u8]], bytes: &[u8], after: usize) -> Progress {
    // Most commands take one more word, which has no effect unless it is `noreply`.
    let required = match (name, rest.len()) {
        (b"set" | b"add" | b"replace" | b"append" | b"prepend", 4..=5) | (b"cas", 5..=6) => 0,
        (b"incr" | b"decr" | b"touch", 2..=3) | (b"flush_all", 0..=2) | (b"verbosity", 1..=2) => 0,
        (b"delete", 1..=3) => 1,
        (b"get" | b"gets" | b"gat" | b"gats", 1..) => rest.len(),
        (b"version", _) => {
            return Progress::Request(Request::said(&format!("VERSION {VERSION}")), after);
        }
        (b"quit", _) => return Progress::End,
        _ => return Progress::Request(Request::said("ERROR"), after),
    };
    let is_quiet = rest[required..].ends_with(&[b"noreply"]);
    let mut end = after;
    let translated = match (name, rest) {
        _ if rest.iter().any(|word| word.len() > LONGEST_KEY) => Err(BAD_LINE),
        (b"get" | b"gets", _) => retrieve(rest, None, name == b"gets"),
        (b"gat" | b"gats", [time, keys @ ..]) => {
            expiry(time).and_then(|time| retrieve(keys, Some(time.as_bytes()), name == b"gats"))
        }
        (b"delete" | b"incr" | b"decr" | b"touch" | b"flush_all" | b"verbosity", _) => {
            without_value(name, rest, is_quiet)
        }
        _ => match storage_line(name, rest) {
            None => Err(BAD_LINE),
            Some((mut words, length)) => {
                end += length + 2;
                let Some(value) = bytes.get(after..end) else { return Progress::Incomplete };
                value.strip_suffix(b"\r\n").ok_or(BAD_CHUNK).map(|value| {
                    words.insert(5, value.to_vec());
                    (vec![words], Shape::Words)
                })
            }
        },
    };
    let (commands, shape) = translated.unwrap_or_else(|text| (vec![], Shape::Said(text.into())));
    Progress::Request(Request { commands, shape, is_quiet }, end)
}

fn expiry(word: &[u8]) -> Result<String, &'static str> {
    number::<i64>(word).map(|time| time.to_string()).ok_or(BAD_TIME)
}

fn retrieve(keys: &[&[u8]], time: Option<&[u8]>, with_versions: bool) -> Translated {
    let get = |key: &&[u8]| command(&[&[&b"texts.get"[..], key], time.as_slice()].concat());
    Ok((keys.iter().map(get).collect(), Shape::Values(command(keys), with_versions)))
}

/// The command for the store, without its value, and the length of that.
fn storage_line(name: &[u8], rest: &[&[u8]]) -> Option<(Vec<Vec<u8>>, usize)> {
    let [key, flags, time, length, rest @ ..] = rest else { return None };
    let (flags, time) = (number::<u32>(flags)?.to_string(), expiry(time).ok()?);
    let mut words = command(&[b"texts.put", name, key, flags.as_bytes(), time.as_bytes()]);
    if name == b"cas" {
        words.push(number::<u64>(rest.first()?)?.to_string().into_bytes());
    }
    Some((words, number(length).filter(|length| *length <= LONGEST_TEXT)?))
}

fn without_value(name: &[u8], rest: &[&[u8]], is_quiet: bool) -> Translated {
    let one = |words: &[&[u8]], shape| Ok((vec![command(words)], shape));
    match (name, &rest[..rest.len() - usize::from(is_quiet)]) {
        (b"delete", [key] | [key, b"0"]) => {
            one(&[b"del", key], Shape::Either("DELETED", "NOT_FOUND"))
        }
        (b"delete", _) => Err(BAD_DELETE),
        (b"incr", [key, by, ..]) => one(&[b"texts.add", key, by], Shape::Number),
        (b"decr", [key, by, ..]) => one(&[b"texts.subtract", key, by], Shape::Number),
        (b"touch", [key, time, ..]) => {
            let shape = Shape::Either("TOUCHED", "NOT_FOUND");
            one(&[b"texts.get", key, expiry(time)?.as_bytes()], shape)
        }
        (b"flush_all", [delay, ..]) if number::<i64>(delay).ok_or(BAD_TIME)? > 0 => Err(NO_DELAY),
        (b"flush_all", _) => one(&[b"flushall"], Shape::Either("OK", "OK")),
        (b"verbosity", [level, ..]) if number::<u32>(level).is_some() => Err("OK"),
        _ => Err(BAD_LINE),
    }
}
