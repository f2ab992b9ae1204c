//! Responses for static files.

use bytes::Bytes;

use crate::storage::Content;

/// A complete HTTP/1.1 response.
#[derive(Clone, Debug)]
pub struct Response {
    pub head: Vec<u8>,
    pub body: Content,
}

impl Response {
    /// Redirects a folder's URL to the one with a final slash, on which relative links depend.
    /// `query` is empty or starts with `?`.
    pub(crate) fn add_slash(path: &[u8], query: &[u8]) -> Self {
        let start = b"HTTP/1.1 301 Moved Permanently\r\ncache-control: no-cache\r\nlocation: ";
        let head = [start, path, b"/", query, b"\r\ncontent-length: 0\r\n\r\n"].concat();
        Self { head, body: Content::Memory(Bytes::new()) }
    }

    pub(crate) fn not_found(head_only: bool) -> Self {
        let text = "Not found\n";
        let head = format!(
            "HTTP/1.1 404 Not Found\r\ncache-control: no-cache\r\n\
             content-type: text/plain; charset=utf-8\r\ncontent-length: {}\r\n\r\n",
            text.len()
        );
        let body = Bytes::from_static(if head_only { b"" } else { text.as_bytes() });
        Self { head: head.into_bytes(), body: Content::Memory(body) }
    }

    pub(crate) fn set_status_not_found(&mut self) {
        let end = self.head.iter().position(|byte| *byte == b'\r').unwrap_or(0);
        self.head.splice(..end, *b"HTTP/1.1 404 Not Found");
    }

    /// Marks a response whose URL has other content for requests that do not accept HTML.
    pub(crate) fn vary_by_accept(&mut self) {
        self.add_headers("vary: Accept\r\n");
    }

    pub(crate) fn add_headers(&mut self, lines: &str) {
        let end = self.head.len().saturating_sub(2);
        self.head.splice(end..end, lines.bytes());
    }

    pub(crate) fn remove_charset(&mut self) {
        let charset = crate::media_type::CHARSET.as_bytes();
        if let Some(start) = self.head.windows(charset.len()).position(|it| it == charset) {
            self.head.drain(start..start + charset.len());
        }
    }

    /// An empty value removes the header. A response without it, such as a 416, stays so.
    pub(crate) fn replace_cache_control(&mut self, value: &str) {
        let name = b"\r\ncache-control: ";
        let Some(line) = self.head.windows(name.len()).position(|it| it == name) else { return };
        let start = line + name.len();
        let length = self.head[start..].iter().take_while(|byte| **byte != b'\r').count();
        let from = if value.is_empty() { line } else { start };
        self.head.splice(from..start + length, value.bytes());
    }
}
