//! Memcached's meta commands. Their flags, letters with a token behind some, say what is done
//! and what the client is told.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rung_resp::frames;

use super::{
    BAD_CHUNK, BAD_LINE, LONGEST_KEY, LONGEST_TEXT, Progress, Request, Shape, command, number,
};

/// How the reply to a meta command is made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Meta {
    kind: Kind,
    /// The flags as they came; some are given back, others filled in.
    flags: Vec<Vec<u8>>,
    key: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Get,
    Store,
    Delete,
    Count,
}

const BAD_TOKEN: &str = "CLIENT_ERROR bad token in command line format";
const BAD_FLAG: &str = "CLIENT_ERROR invalid flag";
/// The flags that memcached accepts in every meta command, whether or not they have an effect.
const FLAGS: &[u8] = b"bcfhklqstuvCDFIJLMNOPRT";
const MAX_OPAQUE_LEN: usize = 31;

/// Reads a meta command whose line is `name` and `rest`; `after` is where the next line begins.
pub fn parse(name: &[u8], rest: &[&[u8]], bytes: &[u8], after: usize) -> Progress {
    let said = |text: &str, end| Progress::Request(Request::said(text), end);
    let kind = match name {
        b"mg" => Kind::Get,
        b"ms" => Kind::Store,
        b"md" => Kind::Delete,
        b"ma" => Kind::Count,
        _ => return said("MN", after),
    };
    let Some((key, mut flags)) = rest.split_first() else { return said("ERROR", after) };
    if rest.iter().any(|word| word.len() > LONGEST_KEY) {
        return said(BAD_LINE, after);
    }
    let (mut text, mut end) = (&[][..], after);
    if kind == Kind::Store {
        let length = flags.split_off_first().and_then(|length| number::<usize>(length));
        let Some(length) = length.filter(|length| *length <= LONGEST_TEXT) else {
            return said(BAD_LINE, after);
        };
        end = after + length + 2;
        let Some(whole) = bytes.get(after..end) else { return Progress::Incomplete };
        let Some(whole) = whole.strip_suffix(b"\r\n") else { return said(BAD_CHUNK, end) };
        text = whole;
    }
    let meta = Meta { kind, flags: command(flags), key: key.to_vec() };
    match meta.check().and_then(|key| meta.commands(&key, text)) {
        Ok(commands) => {
            let shape = Shape::Meta(meta);
            Progress::Request(Request { commands, shape, is_quiet: false }, end)
        }
        Err(problem) => said(problem, end),
    }
}

/// What is wrong with a flag or its token.
fn flag_error(letter: u8, token: &[u8]) -> Option<&'static str> {
    match letter {
        b'T' | b'N' | b'R' if number::<i64>(token).is_none() => Some(BAD_TOKEN),
        b'C' if number::<u64>(token).is_none() => Some(BAD_TOKEN),
        b'F' if number::<u32>(token).is_none() => Some(BAD_LINE),
        b'D' if number::<u64>(token).is_none() => Some("CLIENT_ERROR invalid numeric delta value"),
        b'J' if number::<u64>(token).is_none() => {
            Some("CLIENT_ERROR invalid numeric initial value")
        }
        b'M' if token.len() != 1 => Some("CLIENT_ERROR incorrect length for M token"),
        _ => (!FLAGS.contains(&letter)).then_some(BAD_FLAG),
    }
}

impl Meta {
    fn position(&self, flag: u8) -> Option<usize> {
        self.flags.iter().position(|it| it[0] == flag)
    }

    /// What stands behind a flag, if it is there.
    fn token(&self, flag: u8) -> Option<&[u8]> {
        self.position(flag).map(|place| &self.flags[place][1..])
    }

    /// A numeric token, without a plus sign or leading zeros.
    fn number(&self, flag: u8) -> Option<Vec<u8>> {
        Some(number::<i128>(self.token(flag)?)?.to_string().into_bytes())
    }

    /// Checks the flags, and returns the decoded key.
    fn check(&self) -> Result<Vec<u8>, &'static str> {
        let mut errors = self.flags.iter().enumerate().filter_map(|(place, flag)| {
            let is_duplicate = self.position(flag[0]) != Some(place);
            is_duplicate
                .then_some("CLIENT_ERROR duplicate flag")
                .or(flag_error(flag[0], &flag[1..]))
        });
        let key = match (errors.next(), self.token(b'b')) {
            (Some(error), _) => Err(error),
            (None, None) => Ok(self.key.clone()),
            (None, Some(_)) => {
                BASE64_STANDARD.decode(&self.key).map_err(|_| "CLIENT_ERROR error decoding key")
            }
        };
        // Stale items and earlier accesses are not recorded.
        let unsupported: &[u8] = match self.kind {
            Kind::Get => b"hlNR",
            Kind::Store | Kind::Delete => b"I",
            Kind::Count => b"",
        };
        match key {
            Err(_) if matches!(self.kind, Kind::Delete | Kind::Count) => {
                Err("CLIENT_ERROR invalid or duplicate flag")
            }
            Ok(_) if unsupported.iter().any(|flag| self.token(*flag).is_some()) => Err(BAD_FLAG),
            Ok(_) if self.token(b'O').is_some_and(|opaque| opaque.len() > MAX_OPAQUE_LEN) => {
                Err("CLIENT_ERROR opaque token too long")
            }
            key => key,
        }
    }

    /// Flags take effect in order, so `t` before `T` returns the previous TTL.
    fn reads_ttl_first(&self) -> bool {
        self.position(b't').zip(self.position(b'T')).is_some_and(|(read, set)| read < set)
    }

    fn main_command(&self, key: &[u8], text: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
        let or = |flag, default: &[u8]| self.number(flag).unwrap_or_else(|| default.to_vec());
        let mut words = match (self.kind, self.token(b'M').and_then(|mode| mode.first())) {
            (Kind::Get, _) => {
                return Ok(command(&[b"texts.get", key])
                    .into_iter()
                    .chain(self.number(b'T'))
                    .collect());
            }
            (Kind::Delete, _) => command(&[b"texts.drop", key]),
            (Kind::Store, mode) => {
                let how: &[u8] = match mode {
                    None | Some(b'S' | b'R') if self.token(b'C').is_some() => b"cas",
                    None | Some(b'S') => b"set",
                    Some(b'E') => b"add",
                    Some(b'A') => b"append",
                    Some(b'P') => b"prepend",
                    Some(b'R') => b"replace",
                    _ => return Err("CLIENT_ERROR invalid mode for ms M token"),
                };
                command(&[b"texts.put", how, key, &or(b'F', b"0"), &or(b'T', b"0"), text])
            }
            (Kind::Count, mode) => {
                let name: &[u8] = match mode {
                    None | Some(b'I' | b'+') => b"texts.add",
                    Some(b'D' | b'-') => b"texts.subtract",
                    _ => return Err("CLIENT_ERROR invalid mode for ma M token"),
                };
                let creation = self.number(b'N').into_iter().flat_map(|ttl| [or(b'J', b"0"), ttl]);
                command(&[name, key, &or(b'D', b"1")]).into_iter().chain(creation).collect()
            }
        };
        words.extend(self.number(b'C'));
        Ok(words)
    }

    /// What is asked of the store: the command itself, and what its flags need besides.
    fn commands(&self, key: &[u8], text: &[u8]) -> Result<Vec<Vec<Vec<u8>>>, &'static str> {
        let mut commands = vec![self.main_command(key, text)?];
        if let (Kind::Count, Some(time)) = (self.kind, self.number(b'T')) {
            commands.push(command(&[b"texts.get", key, &time]));
        }
        if self.token(b't').is_some() && matches!(self.kind, Kind::Get | Kind::Count) {
            let place = commands.len() - usize::from(self.reads_ttl_first());
            commands.insert(place, command(&[b"pttl", key]));
        }
        if self.token(b'c').is_some() && matches!(self.kind, Kind::Store | Kind::Count) {
            commands.push(command(&[b"texts.get", key]));
        }
        Ok(commands)
    }

    /// What the client is told.
    pub fn write(&self, replies: &[Vec<u8>], out: &mut Vec<u8>) {
        let place = usize::from(self.kind == Kind::Get && self.reads_ttl_first());
        let reply = replies.get(place).map(Vec::as_slice).unwrap_or_default();
        let (code, text) = match self.kind {
            Kind::Get => match item(reply)[..] {
                [_, text, _] => ("HD", Some(text)),
                _ => ("EN", None),
            },
            Kind::Count => match frames::text(reply) {
                Some(text) => ("HD", Some(text)),
                None if reply.starts_with(b"+EXISTS") => ("EX", None),
                None => ("NF", None),
            },
            Kind::Store | Kind::Delete => {
                let code = match reply.get(1..).unwrap_or_default().trim_ascii_end() {
                    b"STORED" | b"DELETED" => "HD",
                    b"EXISTS" => "EX",
                    b"NOT_FOUND" => "NF",
                    _ => "NS",
                };
                (code, None)
            }
        };
        let goes_without_saying = if self.kind == Kind::Get { "EN" } else { "HD" };
        if self.token(b'q').is_some() && code == goes_without_saying {
            return;
        }
        let text = text.filter(|_| self.token(b'v').is_some());
        let mut line = match text {
            Some(text) => vec![b"VA".to_vec(), text.len().to_string().into_bytes()],
            None => vec![code.as_bytes().to_vec()],
        };
        let known = if code == "HD" { replies } else { &[] };
        line.extend(self.flags.iter().filter_map(|flag| self.shown(flag, known)));
        out.extend_from_slice(&line.join(&b' '));
        out.extend_from_slice(b"\r\n");
        if let Some(text) = text {
            out.extend_from_slice(text);
            out.extend_from_slice(b"\r\n");
        }
    }

    /// A flag as it is given back, with what is known of the item.
    fn shown(&self, flag: &[u8], replies: &[Vec<u8>]) -> Option<Vec<u8>> {
        let with = |value: &[u8]| Some([&flag[..1], value].concat());
        // What is asked for last is the newest.
        let newest = || replies.iter().rev().map(|reply| item(reply)).find(|it| it.len() == 3);
        match flag[0] {
            b'k' if self.token(b'b').is_some() => with(&[&self.key, &b" b"[..]].concat()),
            b'k' => with(&self.key),
            b'O' => Some(flag.to_vec()),
            b'f' if self.kind == Kind::Get => with(newest()?[0]),
            b's' if self.kind == Kind::Get => with(newest()?[1].len().to_string().as_bytes()),
            b'c' if self.kind == Kind::Store && replies.is_empty() => with(b"0"),
            b'c' => with(newest()?[2]),
            b't' => {
                let left = replies.iter().find(|reply| reply.first() == Some(&b':'))?;
                let left = match frames::integer(left) {
                    ..0 => -1,
                    left => (left + 999) / 1000,
                };
                with(left.to_string().as_bytes())
            }
            _ => None,
        }
    }
}

/// Flags, text and version of a reply that has them.
fn item(reply: &[u8]) -> Vec<&[u8]> {
    frames::elements(reply).unwrap_or_default().into_iter().filter_map(frames::text).collect()
}
