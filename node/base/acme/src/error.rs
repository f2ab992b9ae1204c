//! Why an order failed.

use std::error::Error as StdError;
use std::time::{Duration, Instant};

use instant_acme::{Error, Problem};

/// The delay after a rate limit without `Retry-After`.
pub(crate) const RATE_LIMIT_DELAY: Duration = Duration::from_secs(3600);
/// The CA's explanations are stored in the control state.
const MAX_DETAIL_CHARS: usize = 600;

/// An error of the network or of the [`Hooks`](crate::Hooks).
pub type Cause = Box<dyn StdError + Send + Sync>;

/// Why an order or a query failed.
#[derive(Debug, thiserror::Error)]
pub enum AcmeError {
    #[error("the CA's root certificate file cannot be used: {0}")]
    Trust(#[from] rung_outbound::TrustError),
    #[error("the external account key is not base64url")]
    ExternalKey,
    #[error("cannot reach the CA at {host}: {cause}")]
    Unreachable { host: String, cause: Cause },
    /// A 5xx response, which concerns all orders.
    #[error("the CA is unavailable: {detail}")]
    Unavailable { detail: String, retry_after: Duration },
    #[error("the CA's rate limit was exceeded: {detail}")]
    RateLimited { detail: String, retry_after: Duration },
    /// `kind` is the last part of the problem's type, such as `rejectedIdentifier`.
    #[error("the CA refused the request: {detail}")]
    Refused { kind: String, detail: String },
    #[error("the CA could not validate {name}: {detail}")]
    Validation { name: String, detail: String },
    #[error("the challenge for {name} cannot be served: {cause}")]
    Challenge { name: String, cause: Cause },
    #[error("the account was not stored: {0}")]
    AccountNotStored(Cause),
    #[error("the CA did not complete the order in time")]
    Timeout { retry_after: Duration },
    #[error("the CA sent an unexpected response: {0}")]
    Protocol(String),
}

impl AcmeError {
    /// How long the CA demands to wait before the next attempt, or zero.
    pub fn retry_after(&self) -> Duration {
        match self {
            Self::Unavailable { retry_after, .. }
            | Self::RateLimited { retry_after, .. }
            | Self::Timeout { retry_after } => *retry_after,
            _ => Duration::ZERO,
        }
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. }
                | Self::Unavailable { .. }
                | Self::RateLimited { .. }
                | Self::Timeout { .. }
        )
    }

    /// Whether the CA has forgotten or deactivated the account, or has another key for it.
    pub(crate) fn is_account_lost(&self) -> bool {
        let Self::Refused { kind, detail } = self else { return false };
        let mentions = |word| detail.to_ascii_lowercase().contains(word);
        match kind.as_str() {
            "accountDoesNotExist" => true,
            "unauthorized" => {
                mentions("account") && (mentions("deactivated") || mentions("revoked"))
            }
            "malformed" => mentions("jws verification"),
            _ => false,
        }
    }
}

impl From<Error> for AcmeError {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(problem) => problem.into(),
            Error::Timeout(until) => {
                let remaining = until.map(|until| until.saturating_duration_since(Instant::now()));
                Self::Timeout { retry_after: remaining.unwrap_or_default() }
            }
            // The HTTP client passes its errors through the library.
            Error::Other(cause) => match cause.downcast::<Self>() {
                Ok(error) => *error,
                Err(cause) => Self::Protocol(shorten(&cause.to_string())),
            },
            error => Self::Protocol(shorten(&error.to_string())),
        }
    }
}

impl From<Problem> for AcmeError {
    fn from(problem: Problem) -> Self {
        let detail = detail(&problem);
        match problem.r#type.as_deref().and_then(|it| it.rsplit(':').next()).unwrap_or_default() {
            "rateLimited" => Self::RateLimited { detail, retry_after: RATE_LIMIT_DELAY },
            kind => Self::Refused { kind: kind.to_owned(), detail },
        }
    }
}

/// The most specific explanation in a problem document.
pub(crate) fn detail(problem: &Problem) -> String {
    let first = problem.subproblems.first().and_then(|it| it.detail.as_ref());
    shorten(first.or(problem.detail.as_ref()).or(problem.r#type.as_ref()).map_or("", |it| it))
}

fn shorten(text: &str) -> String {
    text.chars().take(MAX_DETAIL_CHARS).map(|it| if it.is_control() { ' ' } else { it }).collect()
}
