//! Statements that belong to a request whose life is followed: how long the server took.

use std::sync::LazyLock;
use std::time::Instant;

use memchr::memmem::Finder;
use rung_postgres::wire::{HEADER, header, split};
use rung_proto::trace::TraceId;

static MARKER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("traceparent='"));

/// A statement that the server has not answered yet.
#[derive(Debug)]
pub struct Told {
    pub trace: TraceId,
    pub text: String,
    pub since: Instant,
}

impl Told {
    /// The first one in what a client says. Most say nothing of a trace.
    pub fn find(said: &[u8]) -> Option<Self> {
        MARKER.find(said)?;
        let mut rest = said;
        loop {
            let (kind, size) = header(rest).ok()??;
            let body = rest.get(HEADER..HEADER + size)?;
            rest = &rest[HEADER + size..];
            let text = match kind {
                b'Q' => split(body).0,
                // Its name comes first.
                b'P' => split(split(body).1).0,
                _ => continue,
            };
            let text = std::str::from_utf8(text).ok()?;
            if let Some((trace, text)) = TraceId::of_statement(text) {
                return Some(Self { trace, text: text.to_owned(), since: Instant::now() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        let length = (body.len() as u32 + 4).to_be_bytes();
        [&[kind], &length[..], body].concat()
    }

    #[test]
    fn a_statement_is_found_however_it_is_asked() {
        let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let text = format!("SELECT 1 /*traceparent='{parent}'*/");
        let query = message(b'Q', format!("{text}\0").as_bytes());
        let parse = message(b'P', format!("s1\0{text}\0\0\0").as_bytes());
        for said in [query.clone(), [message(b'S', b""), parse].concat()] {
            assert_eq!(Told::find(&said).unwrap().text, "SELECT 1 ");
            for end in 0..said.len() {
                assert!(Told::find(&said[..end]).is_none(), "{end}");
            }
        }
        assert!(Told::find(&message(b'd', text.as_bytes())).is_none(), "a row of a COPY");
    }
}
