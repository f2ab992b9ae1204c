//! Traces: what each tier did for one request, under the id that came with it
//! ([W3C Trace Context](https://www.w3.org/TR/trace-context/)).
//!
//! A tier that does something for a request that is traced says so in an event of `tracing`
//! with the target [`TARGET`]. Its node keeps these, see `rung_assembly::node::traces`. The id travels
//! as each protocol can carry it: in a header of HTTP, in a comment of SQL, among the headers
//! of a job.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The events that belong to traces. Their fields are `role`, `trace`, `took_us`, and if they
/// differ from now and here, `at_us`, when it began, and `node`, where it was done.
pub const TARGET: &str = "rung_trace";

const HEADER: &[u8] = b"traceparent";
/// `00-<32 digits>-<16 digits>-01`
const LENGTH: usize = 55;
const SAMPLED: u8 = 1;

/// What all that was done for a request has in common.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TraceId(u128);

impl TraceId {
    /// A new one, from random bits.
    pub fn new(random: u128) -> Self {
        // Nothing but zeros is no id.
        Self(random.max(1))
    }

    /// That of a `traceparent`, if whoever made it wants the request to be traced.
    pub fn of_header(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text.get(..LENGTH)?).ok()?;
        let mut parts = text.split('-');
        let (version, trace, parent, flags) =
            (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        let is_whole = version.len() == 2 && version != "ff" && parent.len() == 16;
        let flags = u8::from_str_radix(flags, 16).ok()?;
        trace.parse().ok().filter(|_| is_whole && flags & SAMPLED != 0)
    }

    /// That in the comment that a statement ends with, as the libraries of OpenTelemetry write
    /// it: `/*traceparent='00-...-01'*/`. With the statement, which is the same in all traces.
    pub fn of_statement(text: &str) -> Option<(Self, &str)> {
        let text = text.trim_end_matches([' ', '\n', ';', '\0']).strip_suffix("*/")?;
        let (text, comment) = text.split_at(text.rfind("/*")?);
        let (_, value) = comment.split_once("traceparent='")?;
        Some((Self::of_header(value.as_bytes())?, text))
    }

    pub fn number(self) -> u128 {
        self.0
    }

    /// That among the headers of a job, as AMQP writes them.
    pub fn of_job(properties: &[u8]) -> Option<Self> {
        let at = properties.windows(HEADER.len()).position(|part| part == HEADER)?;
        // The letter of texts, and their length.
        let value = properties.get(at + HEADER.len()..)?.strip_prefix(b"S")?.get(4..)?;
        Self::of_header(value)
    }

    /// The header of a request that belongs to it and is to be traced.
    pub fn to_header(self, parent: u64) -> String {
        format!("00-{self}-{:016x}-01", parent.max(1))
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for TraceId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_plain = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let id = u128::from_str_radix(text, 16).ok().filter(|id| is_plain && *id != 0);
        id.map(Self).ok_or_else(|| "a trace ID must have 32 hexadecimal digits".to_owned())
    }
}

impl TryFrom<String> for TraceId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<TraceId> for String {
    fn from(id: TraceId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn an_id_is_read_wherever_it_travels() {
        let id = TraceId::of_header(PARENT.as_bytes()).unwrap();
        assert_eq!(id.to_string(), "4bf92f3577b34da6a3ce929d0e0e4736");
        assert_eq!(id.to_header(0x00f0_67aa_0ba9_02b7), PARENT);
        for text in [
            format!("SELECT 1 /*traceparent='{PARENT}'*/"),
            format!("SELECT 1 /*a='b',traceparent='{PARENT}',tracestate='x'*/ ;\n"),
            format!("/* first */ SELECT '*/' /*traceparent='{PARENT}'*/;"),
        ] {
            let (found, rest) = TraceId::of_statement(&text).unwrap();
            assert_eq!(found, id);
            assert!(rest.ends_with(' ') && text.starts_with(rest), "{rest}");
        }
        let mut properties = b"\x20\0\0\0\0\x44\x0btraceparentS\0\0\0\x37".to_vec();
        properties.extend_from_slice(PARENT.as_bytes());
        assert_eq!(TraceId::of_job(&properties), Some(id));
    }

    #[test]
    fn what_nobody_wants_traced_or_is_no_id_has_none() {
        let zeros = format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32));
        for wrong in [&PARENT.replace("-01", "-00"), &PARENT[..54], "ff", "", &zeros, "é"] {
            assert_eq!(TraceId::of_header(wrong.as_bytes()), None, "{wrong}");
        }
        let within = format!("SELECT '/*traceparent=''{PARENT}''*/'");
        assert_eq!(TraceId::of_statement(&within), None, "it is a text");
    }

    proptest! {
        #[test]
        fn bytes_of_strangers_do_no_harm(bytes: Vec<u8>, text in ".*traceparent='.*\\*/") {
            let _ = (TraceId::of_header(&bytes), TraceId::of_job(&bytes));
            let _ = (TraceId::of_statement(&text), TraceId::of_header(text.as_bytes()));
            let mut properties = b"traceparentS".to_vec();
            properties.extend(bytes);
            let _ = TraceId::of_job(&properties);
        }
    }
}
