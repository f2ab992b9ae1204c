//! Heads as they go on: written anew from what was understood, so that nothing
//! passes that was not.

use std::net::IpAddr;

use crate::protocol::body::BodyFraming;
use crate::protocol::date::http_date;
use crate::protocol::fields::FieldKind;
use crate::protocol::head::BodyLength;
use crate::protocol::request_head::RequestHead;
use crate::protocol::request_id::RequestId;
use crate::protocol::response_head::ResponseHead;

/// What the instance is told of the client, prepared once for a connection.
#[derive(Clone, Debug)]
pub(crate) struct ForwardedBy {
    /// All but the host, which comes last.
    prefix: Vec<u8>,
    /// The client came by TLS.
    pub https: bool,
    /// A trusted proxy reported the scheme, so it is the proxy that serves HTTPS.
    pub is_scheme_from_proxy: bool,
}

impl ForwardedBy {
    /// `X-Forwarded-*` and `Forwarded` (RFC 7239).
    pub fn new(client: IpAddr, tls: bool) -> ForwardedBy {
        let proto = if tls { "https" } else { "http" };
        let client = client.to_canonical();
        let node = match client {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("\"[{address}]\""),
        };
        let prefix = format!(
            "x-forwarded-for: {client}\r\nx-forwarded-proto: {proto}\r\n\
             forwarded: for={node};proto={proto}"
        );
        ForwardedBy { prefix: prefix.into_bytes(), https: tls, is_scheme_from_proxy: false }
    }
}

/// What is added to a request on its way to an instance.
pub(crate) struct RequestExtras<'a> {
    pub forwarded: &'a ForwardedBy,
    pub id: &'a RequestId,
    /// The client waits to be asked for the body, and the instance may refuse it.
    pub expects: bool,
    /// `Expect` is forwarded as it came, because a signature may cover it.
    pub keeps_expect: bool,
    /// The app whose static file is requested from the S3 server.
    pub site: Option<&'a str>,
    /// The host where HTTP/1.0 gave none.
    pub default_host: &'a str,
}

/// How the body of a request is framed towards an instance.
pub(crate) fn request_framing(body: BodyLength) -> BodyFraming {
    match body {
        BodyLength::Chunked | BodyLength::UntilClose => BodyFraming::Chunked,
        BodyLength::Empty | BodyLength::Known(_) => BodyFraming::Plain,
    }
}

/// Appends the head of `request` as HTTP/1.1 to `out`.
pub(crate) fn write_request(request: &RequestHead, extras: &RequestExtras<'_>, out: &mut Vec<u8>) {
    out.reserve(request.raw.len() + 512);
    out.extend_from_slice(request.bytes(request.method_name));
    out.push(b' ');
    out.extend_from_slice(request.path());
    out.extend_from_slice(b" HTTP/1.1\r\nhost: ");
    let host = match request.bytes(request.host) {
        b"" => extras.default_host.as_bytes(),
        host => host,
    };
    out.extend_from_slice(host);
    out.extend_from_slice(b"\r\n");
    for field in &request.fields {
        if request_field_goes_on(field.kind)
            || (extras.keeps_expect && field.kind == FieldKind::Expect)
        {
            write_field(request.bytes(field.name), request.bytes(field.value), out);
        }
    }
    match request.body() {
        BodyLength::Empty | BodyLength::UntilClose => {}
        BodyLength::Known(length) => write_length(length, out),
        BodyLength::Chunked => out.extend_from_slice(b"transfer-encoding: chunked\r\n"),
    }
    if extras.expects && !extras.keeps_expect {
        out.extend_from_slice(b"expect: 100-continue\r\n");
    }
    if let Some(app) = extras.site {
        write_field(b"rung-site", app.as_bytes(), out);
    }
    if let Some(upgrade) = request.upgrade {
        out.extend_from_slice(b"connection: upgrade\r\n");
        write_field(b"upgrade", request.bytes(upgrade), out);
    }
    out.extend_from_slice(&extras.forwarded.prefix);
    if !host.is_empty() {
        // `check_host` lets no quote or backslash through.
        out.extend_from_slice(b";host=\"");
        out.extend_from_slice(host);
        out.extend_from_slice(b"\"\r\n");
        write_field(b"x-forwarded-host", host, out);
    } else {
        out.extend_from_slice(b"\r\n");
    }
    write_field(b"x-request-id", extras.id.as_bytes(), out);
    out.extend_from_slice(b"\r\n");
}

/// Whether a field of a request is meant for the instance as it is.
pub(crate) fn request_field_goes_on(kind: FieldKind) -> bool {
    matches!(kind, FieldKind::Other | FieldKind::Accept | FieldKind::Cookie | FieldKind::Date)
}

/// What is added to a response on its way to an HTTP/1 client.
pub(crate) struct ResponseExtras<'a> {
    pub id: &'a RequestId,
    /// Binds the client to the instance.
    pub cookie: Option<&'a str>,
    pub cache_status: Option<&'a str>,
    pub keep_alive: bool,
    /// The client speaks HTTP/1.0.
    pub http10: bool,
}

/// How the body of a response is framed towards an HTTP/1 client, and whether
/// its end can only be shown by closing.
pub(crate) fn response_framing(response: &ResponseHead, http10: bool) -> (BodyFraming, bool) {
    match response.body() {
        BodyLength::Empty | BodyLength::Known(_) => (BodyFraming::Plain, false),
        BodyLength::Chunked | BodyLength::UntilClose if http10 => (BodyFraming::Plain, true),
        BodyLength::Chunked | BodyLength::UntilClose => (BodyFraming::Chunked, false),
    }
}

/// Appends the head of `response` to `out`.
pub(crate) fn write_response(
    response: &ResponseHead,
    extras: &ResponseExtras<'_>,
    out: &mut Vec<u8>,
) {
    out.reserve(response.raw.len() + 160);
    write_status(response.status, response.bytes(response.reason), out);
    let mut dated = false;
    for field in &response.fields {
        if response_field_goes_on(field.kind) {
            write_field(response.bytes(field.name), response.bytes(field.value), out);
        }
        dated |= field.kind == FieldKind::Date;
    }
    if !dated {
        write_field(b"date", &http_date(), out);
    }
    if let Some(length) = response.content_length.filter(|_| response.status != 204) {
        write_length(length, out);
    } else if matches!(response.body(), BodyLength::Chunked | BodyLength::UntilClose)
        && !extras.http10
    {
        out.extend_from_slice(b"transfer-encoding: chunked\r\n");
    }
    if let Some(upgrade) = response.upgrade {
        out.extend_from_slice(b"connection: upgrade\r\n");
        write_field(b"upgrade", response.bytes(upgrade), out);
    } else if !extras.keep_alive {
        out.extend_from_slice(b"connection: close\r\n");
    } else if extras.http10 {
        out.extend_from_slice(b"connection: keep-alive\r\n");
    }
    if let Some(cookie) = extras.cookie {
        write_field(b"set-cookie", cookie.as_bytes(), out);
    }
    if let Some(status) = extras.cache_status {
        write_field(b"cache-status", status.as_bytes(), out);
    }
    write_field(b"x-request-id", extras.id.as_bytes(), out);
    out.extend_from_slice(b"\r\n");
}

/// Appends the head of an interim response (RFC 9110, 15.2) to `out`.
pub(crate) fn write_interim(response: &ResponseHead, out: &mut Vec<u8>) {
    write_status(response.status, response.bytes(response.reason), out);
    for field in response.fields.iter().filter(|field| response_field_goes_on(field.kind)) {
        write_field(response.bytes(field.name), response.bytes(field.value), out);
    }
    out.extend_from_slice(b"\r\n");
}

/// Whether a field of a response is meant for the client, framing apart.
pub(crate) fn response_field_goes_on(kind: FieldKind) -> bool {
    !matches!(
        kind,
        FieldKind::ContentLength
            | FieldKind::TransferEncoding
            | FieldKind::Connection
            | FieldKind::Upgrade
            | FieldKind::HopByHop
            | FieldKind::KeepAlive
            | FieldKind::Listed
            | FieldKind::RequestId
    )
}

/// Appends a status line.
pub(crate) fn write_status(status: u16, reason: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"HTTP/1.1 ");
    let digits = [status / 100, status / 10 % 10, status % 10].map(|digit| b'0' + digit as u8);
    out.extend_from_slice(&digits);
    out.push(b' ');
    out.extend_from_slice(reason);
    out.extend_from_slice(b"\r\n");
}

/// Appends one field.
pub(crate) fn write_field(name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(name);
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

fn write_length(length: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(b"content-length: ");
    write_decimal(length, out);
    out.extend_from_slice(b"\r\n");
}

/// Appends a number.
pub(crate) fn write_decimal(mut number: u64, out: &mut Vec<u8>) {
    if number < 10 {
        return out.push(b'0' + number as u8);
    }
    let mut digits = [0; 20];
    let mut start = digits.len();
    loop {
        start -= 1;
        digits[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[start..]);
}
