//! Delivers one notification to one endpoint.

mod mail;
mod services;
mod smtp;
mod webhook;

use std::io;
use std::time::Duration;

use rung_api::AlertEndpoint;
use rung_outbound::{ConnectError, Connector, Environment, Trust};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::Notification;
use crate::text::one_line;

/// The deadline for a webhook, and for connecting to a mail server.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(15);
/// The deadline for an SMTP session. Servers delay their greeting and scan the message.
const MAIL_TIMEOUT: Duration = Duration::from_secs(120);

/// Why a notification was not accepted. No message contains a URL, a user or a password.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("the connection failed: {0}")]
    Network(#[from] io::Error),
    #[error(transparent)]
    Proxy(rung_outbound::ProxyError),
    #[error("the TLS handshake failed: {0}")]
    Tls(String),
    #[error("the receiver's {0} is invalid; add the receiver again")]
    Invalid(&'static str),
    #[error("the HTTP request failed: {0}")]
    Http(#[from] hyper::Error),
    #[error("the webhook responded with {status}")]
    Status { status: http::StatusCode, retry_after: Duration },
    #[error("the monitor does not know this check; add the receiver again with a current URL")]
    UnknownCheck,
    #[error("the SMTP server's reply is invalid: {0}; check the port and --tls")]
    Reply(String),
    #[error("the SMTP server does not offer {0}")]
    Unsupported(&'static str),
    #[error("the SMTP server refused the login with code {code}: {text}")]
    Login { code: u16, text: String },
    #[error("the SMTP server refused {refused}; {accepted} of the recipients got the mail")]
    Recipients { refused: String, accepted: usize },
    #[error("the SMTP server refused {step}: {code} {text}")]
    Refused { step: &'static str, code: u16, text: String },
}

impl SendError {
    /// Whether some recipients have the notification, so that it must not be sent again.
    pub fn is_partial(&self) -> bool {
        matches!(self, Self::Recipients { accepted: 1.., .. })
    }

    fn tls(error: &impl ToString) -> Self {
        // This message would list host names, which are part of the URL.
        let message = error.to_string();
        Self::Tls(match message.contains("not valid for name") {
            true => "the certificate is for another host name".to_owned(),
            false => one_line(&message),
        })
    }
}

impl From<ConnectError> for SendError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::InvalidHost(_) => Self::Invalid("host"),
            ConnectError::Network(error) => Self::Network(error),
            ConnectError::Proxy(error) => Self::Proxy(error),
            ConnectError::Tls(error) => Self::tls(&error),
        }
    }
}

/// Whether people read the endpoint's messages. Programs need one request for each alert.
pub fn accepts_groups(endpoint: &AlertEndpoint) -> bool {
    match endpoint {
        AlertEndpoint::Webhook { url } => url.starts_with("https://hooks.slack.com/services/"),
        AlertEndpoint::Mail(_) | AlertEndpoint::Discord { .. } | AlertEndpoint::Teams { .. } => {
            true
        }
        AlertEndpoint::PagerDuty { .. } | AlertEndpoint::Heartbeat { .. } => false,
    }
}

/// Makes one attempt, with a deadline.
///
/// # Errors
/// When the receiver has not confirmed the notification. It may still have received it.
pub async fn send(
    endpoint: &AlertEndpoint,
    notification: &Notification,
    environment: &Environment,
) -> Result<(), SendError> {
    let attempt = async {
        let json = |value: serde_json::Value| Some(value.to_string().into_bytes());
        let (url, body) = match endpoint {
            AlertEndpoint::Mail(mail) => {
                return smtp::submit(mail, &mail::compose(mail, notification)?, environment).await;
            }
            AlertEndpoint::Webhook { url } => {
                (url, Some(notification.to_json().map_err(io::Error::other)?))
            }
            AlertEndpoint::Discord { url } => {
                (&services::discord_url(url), json(services::discord(notification)))
            }
            AlertEndpoint::Teams { url } => (url, json(services::teams(notification))),
            AlertEndpoint::PagerDuty { url, routing_key } => {
                (url, json(services::pagerduty(notification, routing_key)))
            }
            AlertEndpoint::Heartbeat { url } => (url, None),
        };
        webhook::call(url, &notification.id, body, environment).await
    };
    let limit =
        if matches!(endpoint, AlertEndpoint::Mail(_)) { MAIL_TIMEOUT } else { SEND_TIMEOUT };
    timeout(limit, Box::pin(attempt)).await.map_err(|_| SendError::Timeout(limit))?
}

/// Loaded for each attempt: alerts are rare, and an idle node then holds no CA certificates.
async fn connector(environment: &Environment) -> Result<Connector, SendError> {
    let environment = environment.clone();
    let loaded = spawn_blocking(move || Connector::new(Trust::System, &environment)).await;
    loaded.map_err(io::Error::other)?.map_err(|error| SendError::Tls(error.to_string()))
}
