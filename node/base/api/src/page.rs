//! What a web instance returns for its app's page, which is `[release] page` or else `/`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The result of a request, after the redirects within the app.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PageResult {
    Status(u16),
    /// A driver's or runtime's error text without a 5xx status.
    ErrorMessage,
    LocalRedirect,
    /// The response of another protocol, or a reset of the HTTP/2 stream.
    NotHttp,
    Silent,
}

impl PageResult {
    /// Status 503 does not count, because apps return it on purpose during maintenance.
    pub fn is_server_error(self) -> bool {
        matches!(self, Self::Status(status @ 500..) if status != 503)
    }

    /// Whether a rollout should warn. `before` is the result of the replaced instances, if known.
    pub fn is_worse_than(self, before: Option<Self>) -> bool {
        match self {
            Self::Status(200..=299) => false,
            // These are normal for an API or a site with a login.
            Self::Status(300..=399 | 401..=499) | Self::NotHttp => {
                matches!(before, Some(Self::Status(200..=299)))
            }
            _ => before != Some(self),
        }
    }
}

impl fmt::Display for PageResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(f, "status {status}"),
            Self::ErrorMessage => f.write_str("an error message"),
            Self::LocalRedirect => f.write_str("a redirect to localhost"),
            Self::NotHttp => f.write_str("no HTTP response"),
            Self::Silent => f.write_str("no response"),
        }
    }
}

/// What a node observed when it started an instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PageReport {
    pub result: PageResult,
    /// The result of the instances that it replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<PageResult>,
}

#[cfg(test)]
mod tests {
    use super::PageResult::{LocalRedirect, Silent, Status};

    #[test]
    fn only_a_new_failure_is_worse() {
        for (before, now, expected) in [
            (Some(Status(200)), Status(404), true),
            (Some(Status(200)), Status(302), true),
            (Some(Status(404)), Status(400), true),
            (Some(Status(302)), LocalRedirect, true),
            (None, Status(500), true),
            (None, Status(404), false),
            (Some(Status(503)), Status(401), false),
            (Some(Status(500)), Status(500), false),
            (Some(Silent), Silent, false),
            (Some(Silent), Status(200), false),
        ] {
            assert_eq!(now.is_worse_than(before), expected, "{before:?} to {now}");
        }
    }
}
