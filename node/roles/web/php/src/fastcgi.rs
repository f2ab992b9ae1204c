//! The FastCGI wire format and the CGI response head, without I/O. Each connection carries one
//! request.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderName, HeaderValue, LOCATION};

const VERSION: u8 = 1;
const BEGIN_REQUEST: u8 = 1;
const END_REQUEST: u8 = 3;
const PARAMS: u8 = 4;
const STDIN: u8 = 5;
const STDOUT: u8 = 6;
const STDERR: u8 = 7;
const REQUEST_ID: u16 = 1;
const RESPONDER: u8 = 1;
const HEADER_BYTES: usize = 8;
/// php-fpm rejects a record whose content and padding exceed 65,535 bytes.
pub(crate) const MAX_CONTENT_BYTES: usize = 65_528;
const MAX_HEAD_BYTES: usize = 64 * 1024;
const MAX_HEADERS: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("php-fpm sent an invalid FastCGI record")]
    Record,
    #[error("the script sent an invalid response header or status")]
    Head,
    #[error("the script's response headers exceed 64 KiB or 256 fields")]
    HeadTooLarge,
    #[error("the PHP worker exited before the response was complete")]
    Truncated,
}

fn put_record(out: &mut Vec<u8>, kind: u8, content: &[u8]) {
    out.extend([VERSION, kind]);
    out.put_u16(REQUEST_ID);
    out.put_u16(content.len() as u16);
    out.extend([0, 0]);
    out.extend(content);
}

/// The records that precede the body. `None` if a parameter does not fit into one record:
/// php-fpm cannot parse one that is split.
pub(crate) fn begin_request(params: &[(String, Vec<u8>)]) -> Option<Vec<u8>> {
    let (mut out, mut content) = (Vec::new(), Vec::new());
    put_record(&mut out, BEGIN_REQUEST, &[0, RESPONDER, 0, 0, 0, 0, 0, 0]);
    for (name, value) in params {
        let size = 8 + name.len() + value.len();
        if size > MAX_CONTENT_BYTES {
            return None;
        }
        if content.len() + size > MAX_CONTENT_BYTES {
            put_record(&mut out, PARAMS, &std::mem::take(&mut content));
        }
        for length in [name.len(), value.len()] {
            // The high bit selects the four-byte form.
            content.put_u32(length as u32 | 1 << 31);
        }
        content.extend(name.as_bytes());
        content.extend(value);
    }
    put_record(&mut out, PARAMS, &content);
    put_record(&mut out, PARAMS, &[]);
    Some(out)
}

/// A record with at most [`MAX_CONTENT_BYTES`] of the request body. An empty one ends the body.
pub(crate) fn stdin(content: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + content.len());
    put_record(&mut out, STDIN, content);
    out
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Record {
    Stdout(Bytes),
    Stderr,
    End,
}

/// Removes the first record from `buffer`, if it is complete.
pub(crate) fn take_record(buffer: &mut BytesMut) -> Result<Option<Record>, ProtocolError> {
    let Some(mut header) = buffer.get(..HEADER_BYTES) else { return Ok(None) };
    let (version, kind, id) = (header.get_u8(), header.get_u8(), header.get_u16());
    let (length, padding) = (usize::from(header.get_u16()), usize::from(header.get_u8()));
    if version != VERSION || id != REQUEST_ID {
        return Err(ProtocolError::Record);
    }
    if buffer.len() < HEADER_BYTES + length + padding {
        return Ok(None);
    }
    let record = buffer.split_to(HEADER_BYTES + length + padding).freeze();
    match kind {
        STDOUT => Ok(Some(Record::Stdout(record.slice(HEADER_BYTES..HEADER_BYTES + length)))),
        STDERR => Ok(Some(Record::Stderr)),
        END_REQUEST => Ok(Some(Record::End)),
        _ => Err(ProtocolError::Record),
    }
}

/// Removes the response head from a script's `output`, if it is complete (RFC 3875, section 6).
pub(crate) fn take_head(
    output: &mut BytesMut,
) -> Result<Option<(StatusCode, HeaderMap)>, ProtocolError> {
    let mut slots = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let start = &output[..output.len().min(MAX_HEAD_BYTES)];
    let (length, fields) = match httparse::parse_headers(start, &mut slots) {
        Ok(httparse::Status::Complete(head)) => head,
        Ok(httparse::Status::Partial) if start.len() < MAX_HEAD_BYTES => return Ok(None),
        Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(ProtocolError::HeadTooLarge),
        Err(_) => return Err(ProtocolError::Head),
    };
    let (mut status, mut headers) = (None, HeaderMap::new());
    for field in fields {
        let name = HeaderName::try_from(field.name).map_err(|_| ProtocolError::Head)?;
        let value = HeaderValue::from_bytes(field.value).map_err(|_| ProtocolError::Head)?;
        match name.as_str() {
            "status" => {
                let code = field.value.split(|byte| *byte == b' ').next().unwrap_or_default();
                let code = StatusCode::from_bytes(code).ok().filter(|code| code.as_u16() >= 200);
                status = Some(code.ok_or(ProtocolError::Head)?);
            }
            "connection" | "keep-alive" | "transfer-encoding" | "upgrade" => {}
            _ => _ = headers.append(name, value),
        }
    }
    output.advance(length);
    let default = if headers.contains_key(LOCATION) { StatusCode::FOUND } else { StatusCode::OK };
    Ok(Some((status.unwrap_or(default), headers)))
}

/// For fuzzing: parses `bytes` as php-fpm's response.
///
/// # Panics
/// When the result depends on how the input is split.
#[doc(hidden)]
pub fn parse_any(bytes: &[u8]) {
    let parse = |piece_bytes: usize| {
        let (mut buffer, mut output, mut head) = (BytesMut::new(), BytesMut::new(), None);
        for piece in bytes.chunks(piece_bytes) {
            buffer.extend_from_slice(piece);
            while let Some(record) = take_record(&mut buffer)? {
                if let Record::Stdout(content) = record {
                    output.extend_from_slice(&content);
                }
                if head.is_none() {
                    head = take_head(&mut output)?;
                }
            }
        }
        Ok::<_, ProtocolError>((head, output))
    };
    assert_eq!(parse(usize::MAX), parse(1));
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_head_gives_the_status() {
        let status = |head: &str| Ok(take_head(&mut head.into())?.map(|head| head.0.as_u16()));
        assert_eq!(status("A: b\r\n\r\n"), Ok(Some(200)));
        assert_eq!(status("Location: /\n\n"), Ok(Some(302)));
        assert_eq!(status("Status: 201 Created\r\nLocation: /\r\n\r\n"), Ok(Some(201)));
        assert_eq!(status("A: b\r\n"), Ok(None));
        assert_eq!(status("Status: 101\r\n\r\n"), Err(ProtocolError::Head));
        assert_eq!(status("no colon\r\n\r\n"), Err(ProtocolError::Head));
        let long = format!("A: {}", "b".repeat(MAX_HEAD_BYTES));
        assert_eq!(status(&long), Err(ProtocolError::HeadTooLarge));
    }

    proptest! {
        #[test]
        fn parsing_does_not_depend_on_the_split(
            records in vec((5..8_u8, "(Status: [0-9]{2,4}|[a-c]{0,2}: ?.{0,3}|\r?\n){0,6}"), 0..6),
            trailing in vec(any::<u8>(), 0..12),
        ) {
            let mut bytes = Vec::new();
            for (kind, content) in records {
                put_record(&mut bytes, kind, content.as_bytes());
            }
            parse_any(&[bytes, trailing].concat());
        }
    }
}
