//! The load balancer's own errors as gRPC statuses. gRPC clients ignore the body of an HTTP error.

use std::fmt::Write;

use http::{HeaderMap, HeaderValue};

use crate::protocol::error_page::ErrorPage;

const DEADLINE_EXCEEDED: u16 = 4;
const RESOURCE_EXHAUSTED: u16 = 8;
const UNIMPLEMENTED: u16 = 12;
const INTERNAL: u16 = 13;
const UNAVAILABLE: u16 = 14;

/// Whether a request is a gRPC call. gRPC-Web is not.
pub(crate) fn is_call(headers: &HeaderMap) -> bool {
    let content_type = headers.get(http::header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    let rest = content_type.and_then(|value| value.strip_prefix(b"application/grpc"));
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// The fields `grpc-status` and `grpc-message` for an error.
pub(crate) fn status(error: &ErrorPage) -> HeaderMap {
    let code = match error.status {
        404 | 405 => UNIMPLEMENTED,
        408 | 504 => DEADLINE_EXCEEDED,
        429 | 431 => RESOURCE_EXHAUSTED,
        421 | 502 | 503 => UNAVAILABLE,
        _ => INTERNAL,
    };
    let mut fields = HeaderMap::new();
    fields.insert("grpc-status", code.into());
    if let Ok(message) = HeaderValue::try_from(percent_encoded(error.what)) {
        fields.insert("grpc-message", message);
    }
    fields
}

fn percent_encoded(message: &str) -> String {
    message.bytes().fold(String::new(), |mut encoded, byte| {
        match byte {
            b' '..=b'~' if byte != b'%' => encoded.push(char::from(byte)),
            // Writing to a string cannot fail.
            _ => _ = write!(encoded, "%{byte:02X}"),
        }
        encoded
    })
}

/// The allowance for h2's bookkeeping that lets a peer fill `window` with empty gRPC messages,
/// each in its own DATA frame. h2 charges up to 256 bytes per frame, and closes the connection
/// when the allowance is used up.
pub(crate) fn frame_budget(window: u32) -> usize {
    const SMALLEST_MESSAGE: usize = 5;
    window as usize / SMALLEST_MESSAGE * 256
}
