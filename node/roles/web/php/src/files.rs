//! Static files, with conditional and range requests.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{FutureExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::header::{self, HeaderMap};
use hyper::{Method, StatusCode};
use tokio::task::spawn_blocking;

use crate::server::{Response, ResponseBody, plain, set};

const CHUNK_BYTES: usize = 64 * 1024;
/// The end of the year 9999, after which HTTP has no dates.
const MAX_DATE: i64 = 253_402_300_799;

pub(crate) fn respond(path: &Path, method: &Method, headers: &HeaderMap) -> Response {
    if method != Method::GET && method != Method::HEAD {
        let mut response = plain(StatusCode::METHOD_NOT_ALLOWED);
        set(&mut response, header::ALLOW, "GET, HEAD");
        return response;
    }
    open(path, headers).unwrap_or_else(|error| match error.kind() {
        ErrorKind::NotFound => plain(StatusCode::NOT_FOUND),
        ErrorKind::PermissionDenied => plain(StatusCode::FORBIDDEN),
        _ => {
            eprintln!("rung: cannot read {path:?}: {error}");
            plain(StatusCode::INTERNAL_SERVER_ERROR)
        }
    })
}

/// Like [`respond`], for a file that may come from any visitor and is read over the network.
pub(crate) async fn respond_with_upload(
    path: PathBuf,
    method: Method,
    headers: HeaderMap,
    is_sandboxed: bool,
) -> Response {
    let opened = spawn_blocking(move || respond(&path, &method, &headers)).await;
    let mut response = opened.unwrap_or_else(|_| plain(StatusCode::INTERNAL_SERVER_ERROR));
    if is_sandboxed {
        set(&mut response, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        // Browsers show no sandboxed PDF, and their viewers give it no access to the site.
        if response.headers().get(header::CONTENT_TYPE).is_none_or(|it| it != "application/pdf") {
            set(&mut response, header::CONTENT_SECURITY_POLICY, "sandbox");
        }
        set(&mut response, header::CACHE_CONTROL, "no-cache");
    }
    if !response.status().is_success() {
        return response;
    }
    // The body reads its file synchronously, so each frame is ready at once.
    let frames = |body| {
        stream::unfold(body, |mut body: ResponseBody| async {
            let next = move || Some((body.frame().now_or_never()??, body));
            spawn_blocking(next).await.ok()?
        })
    };
    response.map(|body| StreamBody::new(frames(body)).boxed_unsync())
}

fn open(path: &Path, headers: &HeaderMap) -> io::Result<Response> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    let (length, seconds) = (metadata.len(), metadata.mtime().clamp(0, MAX_DATE).unsigned_abs());
    let etag = format!("\"{seconds:x}.{:x}-{length:x}\"", metadata.mtime_nsec());
    let modified = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds));
    let get = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let matches = |tag: &str| ["*", etag.as_str()].contains(&tag.trim().trim_start_matches("W/"));
    let unchanged = match get("if-none-match") {
        Some(tags) => tags.split(',').any(matches),
        // An exact match, because a rollback restores older files.
        None => get("if-modified-since") == Some(modified.as_str()),
    };
    let resumable = get("if-range").is_none_or(|known| known == etag || known == modified);
    let range = get("range").filter(|_| resumable).and_then(|range| byte_range(range, length));
    let mut response = match range {
        _ if unchanged => plain(StatusCode::NOT_MODIFIED),
        None => content(file, 0..length),
        Some(range) if range.is_empty() => {
            let mut response = plain(StatusCode::RANGE_NOT_SATISFIABLE);
            set(&mut response, header::CONTENT_RANGE, &format!("bytes */{length}"));
            return Ok(response);
        }
        Some(range) => {
            let part = format!("bytes {}-{}/{length}", range.start, range.end - 1);
            let mut response = content(file, range);
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            set(&mut response, header::CONTENT_RANGE, &part);
            response
        }
    };
    let content_type = mime_guess::from_path(path).first_or_octet_stream();
    set(&mut response, header::CONTENT_TYPE, content_type.as_ref());
    set(&mut response, header::ETAG, &etag);
    set(&mut response, header::LAST_MODIFIED, &modified);
    set(&mut response, header::ACCEPT_RANGES, "bytes");
    Ok(response)
}

/// The requested bytes, empty if unsatisfiable. `None` unless the header names exactly one range.
fn byte_range(header: &str, length: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.trim().split_once('-')? {
        ("", count) => Some(length.saturating_sub(count.parse().ok()?)..length),
        (first, "") => Some(first.parse().ok()?..length),
        (first, last) => {
            let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
            (first <= last).then(|| first..last.saturating_add(1).min(length))
        }
    }
}

fn content(file: File, range: Range<u64>) -> Response {
    let (length, end) = (range.end - range.start, range.end);
    let chunks = range.step_by(CHUNK_BYTES).map(move |offset| {
        let mut chunk = vec![0; (end - offset).min(CHUNK_BYTES as u64) as usize];
        file.read_exact_at(&mut chunk, offset).map(|()| Frame::data(Bytes::from(chunk)))
    });
    let mut response = Response::new(StreamBody::new(stream::iter(chunks)).boxed_unsync());
    set(&mut response, header::CONTENT_LENGTH, &length.to_string());
    response
}
