//! The causes of failed requests.

use std::fmt;

use http::{HeaderMap, StatusCode};

use crate::xml::ErrorResponse;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ErrorKind {
    #[error("invalid S3 settings")]
    Config,
    #[error("the S3 service rejected the access keys")]
    WrongKeys,
    #[error("the S3 service denied access")]
    Denied,
    #[error("the bucket does not exist")]
    NoSuchBucket,
    #[error("the object does not exist")]
    NoSuchKey,
    #[error("the multipart upload no longer exists")]
    NoSuchUpload,
    #[error("the bucket is in another region")]
    WrongRegion,
    #[error("this machine's clock differs too much from the S3 service's")]
    ClockSkew,
    #[error("the bucket is full")]
    Full,
    #[error("the object changed during the download")]
    Changed,
    #[error("the S3 service is throttling requests")]
    Throttled,
    #[error("the S3 service failed")]
    Server,
    #[error("the S3 service refused the request")]
    Refused,
    #[error("the connection to the S3 service failed")]
    Connection,
    #[error("the TLS handshake with the S3 service failed")]
    Tls,
    #[error("the S3 service did not respond in time")]
    Timeout,
    #[error("the endpoint sent an invalid S3 response")]
    Protocol,
    #[error("the data to upload could not be read")]
    Source,
}

impl ErrorKind {
    /// Whether the same request may succeed later.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Throttled | Self::Server | Self::Connection | Self::Timeout)
    }

    /// What the user can do about it; may be empty.
    pub fn advice(self) -> &'static str {
        match self {
            Self::WrongKeys => {
                "check the keys in the credentials file, and that they have not expired"
            }
            Self::Denied => "allow these keys to get, put, list and delete objects in the bucket",
            Self::NoSuchBucket => "check the bucket's name and --endpoint, or create the bucket",
            Self::WrongRegion => "specify the bucket's region with --region",
            Self::ClockSkew => "set the clock, for example with NTP",
            Self::Full => "delete objects or raise the bucket's quota",
            Self::Changed | Self::NoSuchUpload | Self::Throttled | Self::Server => "try again",
            Self::Connection | Self::Timeout => "check the endpoint and the network",
            Self::Tls => "check the endpoint; for a private CA, set SSL_CERT_FILE",
            Self::Protocol => "check that --endpoint is the URL of an S3 API",
            Self::Config | Self::NoSuchKey | Self::Refused | Self::Source => "",
        }
    }

    fn of_response(status: StatusCode, code: &str) -> Self {
        match code {
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "ExpiredToken" => {
                Self::WrongKeys
            }
            "NoSuchBucket" => Self::NoSuchBucket,
            "NoSuchKey" => Self::NoSuchKey,
            "NoSuchUpload" => Self::NoSuchUpload,
            "PermanentRedirect" | "InvalidRegion" | "IllegalLocationConstraintException" => {
                Self::WrongRegion
            }
            "RequestTimeTooSkewed" => Self::ClockSkew,
            "SlowDown" | "Throttling" | "RequestLimitExceeded" => Self::Throttled,
            // A digest mismatch means that the body was damaged in transit.
            "InternalError" | "RequestTimeout" | "OperationAborted" | "BadDigest" => Self::Server,
            _ if code.contains("Quota") || code.contains("StorageFull") => Self::Full,
            _ => match status.as_u16() {
                401 => Self::WrongKeys,
                403 => Self::Denied,
                404 if code.is_empty() => Self::NoSuchKey,
                412 => Self::Changed,
                429 => Self::Throttled,
                507 => Self::Full,
                501 => Self::Refused,
                200 | 408 | 500.. => Self::Server,
                _ => Self::Refused,
            },
        }
    }
}

/// A failed request. It never contains keys or signatures.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{kind}: {detail}")]
pub struct S3Error {
    pub kind: ErrorKind,
    /// One line of bounded length without control characters.
    pub detail: String,
}

impl S3Error {
    pub(crate) fn new(kind: ErrorKind, detail: impl fmt::Display) -> Self {
        let printable = |c: char| if c.is_control() { ' ' } else { c };
        Self { kind, detail: detail.to_string().chars().take(400).map(printable).collect() }
    }

    /// `region` is the one that the request was signed for.
    pub(crate) fn of_response(
        status: StatusCode,
        headers: &HeaderMap,
        body: &[u8],
        region: &str,
    ) -> Self {
        let Some(error) = ErrorResponse::parse(body).or_else(|| body.is_empty().then(<_>::default))
        else {
            // The error page of a proxy or a web server says nothing about the object.
            let kind = Some(ErrorKind::of_response(status, ""))
                .filter(|kind| kind.is_transient() || *kind == ErrorKind::Full);
            return Self::new(kind.unwrap_or(ErrorKind::Protocol), format_args!("HTTP {status}"));
        };
        let header = headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        if let Some(actual) = error.region.as_deref().or(header)
            && !actual.is_empty()
            && actual != region
            && matches!(status.as_u16(), 301 | 307 | 400)
        {
            return Self::new(ErrorKind::WrongRegion, format_args!("{actual}, not {region}"));
        }
        let kind = ErrorKind::of_response(status, &error.code);
        match error.code.as_str() {
            "" => Self::new(kind, format_args!("HTTP {status}")),
            code => Self::new(kind, format_args!("{code}: {}", error.message)),
        }
    }
}
