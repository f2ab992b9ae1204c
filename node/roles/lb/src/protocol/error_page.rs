//! What the balancer answers itself.

use bytes::Bytes;

use crate::protocol::custom_pages::CustomPage;
use crate::protocol::date::http_date;
use crate::protocol::fields::FieldKind;
use crate::protocol::request_head::{Method, RequestHead};
use crate::protocol::request_id::RequestId;
use crate::protocol::rewrite::{write_decimal, write_field, write_status};

pub(crate) const MAINTENANCE: ErrorPage =
    ErrorPage::new(503, "The app is down for maintenance").retry_after(60);

/// An answer of the balancer's own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ErrorPage {
    pub status: u16,
    /// One sentence for a person.
    pub what: &'static str,
    /// `Retry-After`, in seconds.
    pub retry_after: Option<u32>,
    /// `Allow`: the methods that the resource supports.
    pub allow: Option<&'static str>,
}

impl ErrorPage {
    pub const fn new(status: u16, what: &'static str) -> ErrorPage {
        ErrorPage { status, what, retry_after: None, allow: None }
    }

    pub const fn retry_after(self, seconds: u32) -> ErrorPage {
        ErrorPage { retry_after: Some(seconds), ..self }
    }

    pub const fn allow(self, methods: &'static str) -> ErrorPage {
        ErrorPage { allow: Some(methods), ..self }
    }

    /// Content type and body, in the form that the client prefers.
    pub fn body(
        &self,
        custom: Option<&CustomPage>,
        json: bool,
        id: &RequestId,
    ) -> (&'static str, Bytes) {
        if let Some(custom) = custom {
            return (custom.content_type, custom.body.clone());
        }
        let (status, reason, what, id) = (self.status, reason(self.status), self.what, id.as_str());
        if json {
            let body = format!(
                "{{\"status\":{status},\"error\":\"{reason}\",\"message\":\"{what}\",\"request_id\":\"{id}\"}}\n"
            );
            return ("application/json", body.into());
        }
        let body = format!(
            "<!doctype html><meta charset=utf-8><title>{status} {reason}</title>\n\
             <h1>{status} {reason}</h1>\n<p>{what}.</p>\n<p><small>request {id}</small></p>\n"
        );
        ("text/html; charset=utf-8", body.into())
    }

    /// Appends the whole response as HTTP/1.1.
    pub fn write(
        &self,
        custom: Option<&CustomPage>,
        page: &PageStyle,
        id: &RequestId,
        out: &mut Vec<u8>,
    ) {
        let (content_type, body) = self.body(custom, page.json, id);
        write_status(self.status, reason(self.status).as_bytes(), out);
        write_field(b"date", &http_date(), out);
        write_field(b"content-type", content_type.as_bytes(), out);
        write_field(b"cache-control", b"no-store", out);
        out.extend_from_slice(b"content-length: ");
        write_decimal(body.len() as u64, out);
        out.extend_from_slice(b"\r\n");
        if let Some(seconds) = self.retry_after {
            out.extend_from_slice(b"retry-after: ");
            write_decimal(u64::from(seconds), out);
            out.extend_from_slice(b"\r\n");
        }
        if let Some(methods) = self.allow {
            write_field(b"allow", methods.as_bytes(), out);
        }
        if !page.keep_alive {
            out.extend_from_slice(b"connection: close\r\n");
        } else if page.http10 {
            out.extend_from_slice(b"connection: keep-alive\r\n");
        }
        write_field(b"x-request-id", id.as_bytes(), out);
        out.extend_from_slice(b"\r\n");
        if !page.head_only {
            out.extend_from_slice(&body);
        }
    }
}

/// In which form an answer is given.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PageStyle {
    pub json: bool,
    pub head_only: bool,
    pub keep_alive: bool,
    pub http10: bool,
}

impl PageStyle {
    pub fn of(request: &RequestHead, keep_alive: bool) -> PageStyle {
        PageStyle {
            json: prefers_json(request),
            head_only: request.method == Method::Head,
            keep_alive,
            http10: request.http10,
        }
    }

    /// For a request that could not be read.
    pub const UNREADABLE: PageStyle =
        PageStyle { json: false, head_only: false, keep_alive: false, http10: false };
}

/// Whether `Accept` names JSON, and not HTML before it.
pub(crate) fn prefers_json(request: &RequestHead) -> bool {
    let accept = request.field(FieldKind::Accept).unwrap_or_default();
    let position = |what: &str| memchr::memmem::find(accept, what.as_bytes());
    match (position("application/json"), position("text/html")) {
        (Some(json), Some(html)) => json < html,
        (json, _) => json.is_some(),
    }
}

/// The phrase for a status that the balancer itself uses.
pub(crate) fn reason(status: u16) -> &'static str {
    match status {
        400 => "Bad Request",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        410 => "Gone",
        414 => "URI Too Long",
        417 => "Expectation Failed",
        421 => "Misdirected Request",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        _ => "Error",
    }
}
