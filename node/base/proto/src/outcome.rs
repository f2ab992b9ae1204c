//! What a visitor got from a request, and the route that the request belongs to.
//!
//! The load balancer decides each outcome once. Overload control, the autoscaler, rollouts,
//! `ctl status` and the alerts all count by it.

use serde::{Deserialize, Serialize};

/// Deeper segments do not distinguish routes.
const MAX_SEGMENTS: usize = 4;
const MAX_NAME_BYTES: usize = 24;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Served,
    /// A 4xx status, or a client that left while its request was not late.
    ClientError,
    ServerError,
    TimedOut,
    AbandonedInQueue,
    /// The client left a request that was far later than its route usually is.
    AbandonedInFlight,
    /// The app had no capacity for it.
    Rejected,
    /// It is still open, long after its route usually responds. Its real outcome follows.
    Overdue,
}

impl Outcome {
    /// The outcome of a response. Status 0 stands for none.
    pub fn of_status(status: u16) -> Self {
        match status {
            0 | 400..500 => Self::ClientError,
            500.. => Self::ServerError,
            _ => Self::Served,
        }
    }

    /// Whether the site has failed the visitor.
    pub fn is_failure(self) -> bool {
        !matches!(self, Self::Served | Self::ClientError)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::ClientError => "client-error",
            Self::ServerError => "server-error",
            Self::TimedOut => "timed-out",
            Self::AbandonedInQueue => "abandoned-in-queue",
            Self::AbandonedInFlight => "abandoned-in-flight",
            Self::Rejected => "rejected",
            Self::Overdue => "overdue",
        }
    }
}

/// The method and the path pattern of a request, such as `GET /items/*`.
pub fn route_name(method: &str, target: &str) -> String {
    let segments = Vec::from_iter(segments(target.as_bytes()).map(String::from_utf8_lossy));
    format!("{method} /{}", segments.join("/"))
}

/// A hash that is equal for requests with the same [`route_name`].
pub fn route_key(method: &[u8], target: &[u8]) -> u32 {
    // FNV-1a.
    let add = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    let parts = std::iter::once(method).chain(segments(target));
    parts.fold(0x811c_9dc5, |hash, part| add(part.iter().fold(hash, add), &b'/'))
}

/// Replaces IDs, slugs and file names with `*`, but not short names such as `v2`.
fn segments(target: &[u8]) -> impl Iterator<Item = &[u8]> {
    let path = target.split(|byte| *byte == b'?').next().unwrap_or_default();
    let names = path.strip_prefix(b"/").unwrap_or(path).split(|byte| *byte == b'/');
    names.take(MAX_SEGMENTS).map(|name| {
        let varies = name.len() > MAX_NAME_BYTES
            || name.first().is_some_and(u8::is_ascii_digit)
            || (name.len() > 3 && name.iter().any(u8::is_ascii_digit))
            || name.iter().filter(|byte| **byte == b'-').count() > 1
            || name.contains(&b'%')
            || (name.contains(&b'.') && !name.ends_with(b".php"));
        if varies { b"*" } else { name }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_for_different_items_share_a_route() {
        for (targets, name) in [
            (["/", "/?page=2"], "GET /"),
            (["/api/v2/items/7", "/api/v2/items/a81f3c/edit"], "GET /api/v2/items/*"),
            (["/blog/why-we-moved", "/blog/caf%C3%A9"], "GET /blog/*"),
            (["/sign-in/a.css", "/sign-in/b.js"], "GET /sign-in/*"),
        ] {
            assert_eq!(targets.map(|target| route_name("GET", target)), [name; 2]);
            let [first, second] = targets.map(|target| route_key(b"GET", target.as_bytes()));
            assert_eq!(first, second);
            assert_ne!(first, route_key(b"POST", targets[0].as_bytes()));
        }
        assert_ne!(route_key(b"GET", b"/cart.php"), route_key(b"GET", b"/index.php"));
    }
}
