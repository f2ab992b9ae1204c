//! A server span for each request, with [W3C Trace Context](https://www.w3.org/TR/trace-context/)
//! propagation to the app.

use std::fmt::Debug;
use std::net::IpAddr;
use std::time::Duration;

const SAMPLED: u8 = 1;

/// Selects requests and receives their spans. It is called on the threads that serve requests, so
/// it must not block.
pub trait Tracer: Debug + Send + Sync {
    /// `is_parent_sampled` is the client's decision, if it has sent a valid `traceparent`.
    fn is_sampled(&self, trace_id: u128, is_parent_sampled: Option<bool>) -> bool;

    /// Receives a sampled request when it ends.
    fn record(&self, span: &RequestSpan<'_>);
}

/// A request that has just ended.
#[derive(Debug)]
pub struct RequestSpan<'a> {
    pub trace_id: u128,
    pub span_id: u64,
    pub parent_id: Option<u64>,
    pub took: Duration,
    pub method: &'a str,
    pub host: &'a str,
    /// Without the query string, which may hold secrets.
    pub path: &'a str,
    pub is_https: bool,
    pub client: IpAddr,
    pub user_agent: &'a str,
    pub request_id: &'a str,
    /// 0 if the client disconnected before the response.
    pub status: u16,
    /// Empty if no app has the host name.
    pub app: &'a str,
    pub instance: Option<u64>,
    pub attempts: u32,
    /// Why the load balancer failed or rejected the request; otherwise empty.
    pub problem: &'a str,
}

/// The value of a `traceparent` header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceParent {
    pub trace_id: u128,
    pub span_id: u64,
    pub is_sampled: bool,
}

impl TraceParent {
    /// Parses a header of version 0, or the beginning of one of a later version.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut parts = value.split(|byte| *byte == b'-');
        let mut hex = |digits: usize| {
            let part = parts.next().filter(|part| part.len() == digits)?;
            part.iter().try_fold(0_u128, |number, byte| match byte {
                b'0'..=b'9' => Some(number << 4 | u128::from(byte - b'0')),
                b'a'..=b'f' => Some(number << 4 | u128::from(byte - b'a' + 10)),
                _ => None,
            })
        };
        let (version, trace_id, span_id, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        let is_valid = version != 0xff && (version > 0 || parts.next().is_none());
        let parent =
            Self { trace_id, span_id: span_id as u64, is_sampled: flags as u8 & SAMPLED != 0 };
        (is_valid && trace_id != 0 && span_id != 0).then_some(parent)
    }

    pub fn to_header(self) -> String {
        format!("00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, u8::from(self.is_sampled))
    }
}
