//! Memcached's text protocol, translated into the commands that Redis' clients use. So its
//! clients reach the same keys, wherever they are.

mod classic;
mod meta;

use std::collections::VecDeque;
use std::io;
use std::str::FromStr;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use rung_resp::{Login, frames, write_request};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};

use crate::app::Shared;
use crate::connection;

/// The longest key and the longest line, as in memcached.
const LONGEST_KEY: usize = 250;
const LONGEST_LINE: usize = 64 * 1024;
/// The longest text.
const LONGEST_TEXT: usize = 64 * 1024 * 1024;
/// Requests that are on their way at a time.
const TOGETHER: usize = 256;
/// The version whose commands these are.
const VERSION: &str = "1.6.18";

const BAD_LINE: &str = "CLIENT_ERROR bad command line format";
const BAD_CHUNK: &str = "CLIENT_ERROR bad data chunk";

/// How the reply to a request is made.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Shape {
    /// The values of so many keys, with their names; with versions or without.
    Values(Vec<Vec<u8>>, bool),
    /// The words of the reply itself.
    Words,
    /// One of two, for a number that is not 0 and one that is.
    Either(&'static str, &'static str),
    /// A number, or `NOT_FOUND`.
    Number,
    /// That of a meta command.
    Meta(meta::Meta),
    /// Nothing was asked of the store.
    Said(String),
}

/// A request with what is asked of the store for it.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Request {
    commands: Vec<Vec<Vec<u8>>>,
    shape: Shape,
    /// The client wants no reply.
    is_quiet: bool,
}

impl Request {
    fn said(text: &str) -> Self {
        Self { commands: Vec::new(), shape: Shape::Said(text.to_owned()), is_quiet: false }
    }
}

/// What has come so far.
#[derive(PartialEq, Eq, Debug)]
enum Progress {
    Request(Request, usize),
    Incomplete,
    End,
}

/// Reads the first request.
fn parse(bytes: &[u8]) -> Progress {
    let Some(length) = bytes.iter().take(LONGEST_LINE).position(|byte| *byte == b'\n') else {
        return if bytes.len() >= LONGEST_LINE { Progress::End } else { Progress::Incomplete };
    };
    let line = bytes[..length].strip_suffix(b"\r").unwrap_or(&bytes[..length]);
    let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').filter(|it| !it.is_empty()).collect();
    let after = length + 1;
    let Some((name, rest)) = words.split_first() else {
        return Progress::Request(Request::said("ERROR"), after);
    };
    if matches!(*name, b"mg" | b"ms" | b"md" | b"ma" | b"mn") {
        return meta::parse(name, rest, bytes, after);
    }
    classic::parse(name, rest, bytes, after)
}

fn number<T: FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

/// A command for the store.
fn command(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.to_vec()).collect()
}

impl Shape {
    /// What a client of memcached is told.
    fn write(&self, replies: &[Vec<u8>], out: &mut Vec<u8>) {
        let mut line = |text: &[u8]| {
            out.extend_from_slice(text);
            out.extend_from_slice(b"\r\n");
        };
        if let Some(error) = replies.iter().find(|reply| frames::is_error(reply)) {
            let error = error[1..].trim_ascii_end();
            let is_own = error.starts_with(b"CLIENT_ERROR");
            return line(&if is_own { error.to_vec() } else { [b"SERVER_ERROR ", error].concat() });
        }
        let reply = replies.first().map(Vec::as_slice).unwrap_or_default();
        match self {
            Self::Meta(meta) => meta.write(replies, out),
            Self::Said(text) => line(text.as_bytes()),
            Self::Words => line(reply.get(1..).unwrap_or_default().trim_ascii_end()),
            Self::Number => line(frames::text(reply).unwrap_or(b"NOT_FOUND")),
            Self::Either(yes, no) => {
                let is_yes = frames::elements(reply).is_some() || frames::integer(reply) > 0;
                line(if is_yes { yes.as_bytes() } else { no.as_bytes() });
            }
            Self::Values(keys, with_versions) => {
                for (key, reply) in keys.iter().zip(replies) {
                    let elements = frames::elements(reply).unwrap_or_default();
                    let elements: Vec<&[u8]> =
                        elements.into_iter().filter_map(frames::text).collect();
                    let [flags, text, version] = elements[..] else { continue };
                    let length = text.len().to_string();
                    let mut head = vec![b"VALUE", key.as_slice(), flags, length.as_bytes()];
                    if *with_versions {
                        head.push(version);
                    }
                    line(&head.join(&b' '));
                    line(text);
                }
                line(b"END");
            }
        }
    }
}

/// Serves a client. It logs in as memcached has it: its first request sets any key to
/// `USER PASSWORD`.
pub async fn serve<S>(shared: &Arc<Shared>, mut client: S) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut input = BytesMut::new();
    let mut store = loop {
        match parse(&input) {
            Progress::Incomplete => {
                let reading = client.read_buf(&mut input);
                if tokio::time::timeout(shared.limits.login, reading).await?? == 0 {
                    return Ok(());
                }
                if input.len() > LONGEST_LINE {
                    return Ok(());
                }
            }
            Progress::End => return Ok(()),
            Progress::Request(request, end) => {
                input.advance(end);
                let app = match credentials(&request) {
                    Some(login) => shared.login(&login).await,
                    None => None,
                };
                let mut answer = Vec::new();
                match (&app, &request.shape) {
                    (Some(_), shape) => shape.write(&[b"+STORED\r\n".to_vec()], &mut answer),
                    // Some clients ask for the version before anything else.
                    (None, Shape::Said(_)) => request.shape.write(&[], &mut answer),
                    (None, _) => answer.extend_from_slice(b"CLIENT_ERROR unauthenticated\r\n"),
                }
                client.write_all(&answer).await?;
                if let Some(app) = app {
                    break connection::pipe(shared, app);
                }
            }
        }
    };
    while requests(shared, &mut client, &mut store, &mut input).await? {}
    Ok(())
}

fn credentials(request: &Request) -> Option<Login> {
    let command = request.commands.first().filter(|command| command[0] == b"texts.put")?;
    let text = std::str::from_utf8(command.get(5)?).ok()?;
    let (user, password) = text.split_once(' ')?;
    Some(Login::new(user, password))
}

/// Carries out what has come, and waits for more. False when the client has gone.
async fn requests<S>(
    shared: &Arc<Shared>,
    client: &mut S,
    store: &mut DuplexStream,
    input: &mut BytesMut,
) -> io::Result<bool>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (mut asked, mut asking, mut is_over) = (VecDeque::new(), Vec::new(), false);
    while asked.len() < TOGETHER {
        match parse(input) {
            Progress::Request(request, end) => {
                input.advance(end);
                request.commands.iter().for_each(|it| write_request(&mut asking, it.iter()));
                asked.push_back(request);
            }
            Progress::Incomplete => break,
            Progress::End => {
                is_over = true;
                break;
            }
        }
    }
    let (mut out, has_more) = (Vec::new(), asked.len() == TOGETHER);
    let (mut receive, mut send) = tokio::io::split(store);
    // What is asked may be longer than what is on its way at a time.
    let sending = async { send.write_all(&asking).await };
    let receiving = async {
        let mut replies = BytesMut::new();
        for request in asked {
            let mut own = Vec::with_capacity(request.commands.len());
            for _ in &request.commands {
                let end = loop {
                    match frames::end(&replies, 0) {
                        Some(end) => break end,
                        None if receive.read_buf(&mut replies).await? == 0 => {
                            return Err(io::Error::other(
                                "the node that owns the key is unreachable",
                            ));
                        }
                        None => {}
                    }
                };
                own.push(replies.split_to(end).to_vec());
            }
            if !request.is_quiet {
                request.shape.write(&own, &mut out);
            }
        }
        Ok(())
    };
    tokio::try_join!(sending, receiving)?;
    if !out.is_empty() {
        tokio::time::timeout(shared.limits.slow_client, client.write_all(&out)).await??;
    }
    Ok(!is_over && (has_more || client.read_buf(input).await? > 0))
}

/// Reads all requests, has each carried out, and makes its answer from several kinds of
/// replies: for a fuzzer.
pub fn parse_any_text(mut bytes: &[u8]) {
    let item = "*3\r\n$1\r\n5\r\n$2\r\n10\r\n$1\r\n7\r\n";
    while let Progress::Request(request, end) = parse(bytes) {
        bytes = &bytes[end..];
        let mut commands = Vec::new();
        request.commands.iter().for_each(|it| write_request(&mut commands, it.iter()));
        rung_resp::parse_any(&commands);
        for reply in ["", "*-1\r\n", ":60000\r\n", "+STORED\r\n", "-ERR no\r\n", "$-1\r\n", item] {
            let mut out = Vec::new();
            request.shape.write(&vec![reply.into(); request.commands.len()], &mut out);
            assert!(out.is_empty() || out.ends_with(b"\r\n"));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn commands(text: &str) -> Vec<String> {
        let Progress::Request(request, end) = parse(text.as_bytes()) else { panic!("{text:?}") };
        assert_eq!(end, text.len());
        let line = |words: &Vec<Vec<u8>>| {
            words.iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(" ")
        };
        request.commands.iter().map(line).collect()
    }

    #[test]
    fn requests_become_commands() {
        for (text, expected) in [
            ("get a b\r\n", vec!["texts.get a", "texts.get b"]),
            ("gat 60 a\r\n", vec!["texts.get a 60"]),
            ("set a 1 0 5\r\nx\r\ny!\r\n", vec!["texts.put set a 1 0 x\r\ny!"]),
            ("cas a 1 0 1 99 noreply\r\nx\r\n", vec!["texts.put cas a 1 0 x 99"]),
            ("incr a 5\r\n", vec!["texts.add a 5"]),
            ("version\r\n", vec![]),
            ("mg a v t T60\r\n", vec!["pttl a", "texts.get a 60"]),
            ("ms a 1 F7 c\r\nx\r\n", vec!["texts.put set a 7 0 x", "texts.get a"]),
            ("ma a N0 J13 D2\r\n", vec!["texts.add a 2 13 0"]),
            ("mn\r\n", vec![]),
        ] {
            assert_eq!(commands(text), expected, "{text:?}");
            for end in 0..text.len() {
                assert_eq!(parse(&text.as_bytes()[..end]), Progress::Incomplete);
            }
        }
    }

    proptest! {
        #[test]
        fn any_requests_of_memcached_are_told_something(
            lines in prop::collection::vec(
                "(mg|ms|md|ma|set|cas|get|gat|incr) [a-c] ?[0-3]?( [a-zA-Z][0-9a-zA-Z=+]{0,3}){0,6}\r\n", 0..20),
            bytes in prop::collection::vec(any::<u8>(), 0..50),
        ) {
            parse_any_text(lines.concat().as_bytes());
            parse_any_text(&bytes);
            parse_any_text(&[&lines.concat().into_bytes()[..], &bytes].concat());
        }
    }
}
