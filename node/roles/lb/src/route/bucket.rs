//! Requests for buckets, which go to the node's S3 server.

use std::sync::Arc;

use crate::protocol::request_head::{Method, RequestHead};
use crate::request::{Forwarding, NOT_IN_BUCKET, Record, Refusal};
use crate::state::snapshot::App;

impl App {
    /// Whether the request reads a static file that is in a shared directory.
    pub fn is_shared_static(&self, request: &RequestHead) -> bool {
        let Some(prefix) = &self.shared_static else { return false };
        let rest = request.path().strip_prefix(prefix.as_bytes());
        rest.is_some_and(|rest| rest.starts_with(b"/") && !is_hidden(rest))
            && matches!(request.method, Method::Get | Method::Head)
            && request.is_without_body()
            && request.upgrade.is_none()
    }
}

impl Forwarding<'_> {
    /// Serves a static file from the app's bucket. Returns false if it is not there.
    pub(crate) async fn ask_bucket(
        &mut self,
        app: &Arc<App>,
        record: &mut Record,
    ) -> Result<bool, Refusal> {
        self.site = Some(Arc::clone(app));
        let result = match self.route() {
            Ok(bucket) => self.forward(bucket, record).await,
            Err(page) => Err(Refusal::Page(page)),
        };
        self.site = None;
        match result {
            Err(Refusal::Page(page)) if page.status == NOT_IN_BUCKET.status => {
                *record = Record { app: record.app.take(), ..Record::default() };
                Ok(false)
            }
            result => result.map(|_| true),
        }
    }
}

/// Whether a segment of the path starts with a dot, in any spelling.
fn is_hidden(path: &[u8]) -> bool {
    let path = path.split(|byte| *byte == b'?').next().unwrap_or_default();
    let path = String::from_utf8_lossy(path).to_ascii_lowercase();
    let path = path.replace("%2f", "/").replace("%2e", ".");
    let mut segments = path.split('/').enumerate();
    segments.any(|(index, name)| name.starts_with('.') && (index, name) != (1, ".well-known"))
}

/// Whether a request may carry an S3 signature, in a header or in its query.
pub(crate) fn is_signed(request: &RequestHead) -> bool {
    request.named_fields().any(|(name, _)| name.eq_ignore_ascii_case(b"authorization"))
        || has_signed_query(request.path())
}

fn has_signed_query(target: &[u8]) -> bool {
    let Some(start) = memchr::memchr(b'?', target) else { return false };
    target[start + 1..].split(|byte| *byte == b'&').any(|parameter| {
        let name = parameter.split(|byte| *byte == b'=').next().unwrap_or_default();
        // A percent-encoded name could be any of the others.
        name.contains(&b'%')
            || name.get(..6).is_some_and(|start| start.eq_ignore_ascii_case(b"x-amz-"))
            || name.eq_ignore_ascii_case(b"signature")
            || name.eq_ignore_ascii_case(b"awsaccesskeyid")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_files_are_recognized_in_every_spelling() {
        for hidden in ["/.env", "/a/%2Egit/config", "/a%2F.env", "/.well-known/.key"] {
            assert!(is_hidden(hidden.as_bytes()), "{hidden}");
        }
        for visible in ["/a.txt?b=/.c", "/.well-known/a"] {
            assert!(!is_hidden(visible.as_bytes()), "{visible}");
        }
    }

    #[test]
    fn a_signature_in_the_query_is_recognized_in_every_spelling() {
        for signed in [
            "/k?X-Amz-Signature=1",
            "/k?v=1&x-amz-date",
            "/k?Signature=1",
            "/k?%58-Amz-Signature=1",
        ] {
            assert!(has_signed_query(signed.as_bytes()), "{signed}");
        }
        for anonymous in ["/k", "/k?", "/x-amz-a%20b", "/k?v=x-amz-%20"] {
            assert!(!has_signed_query(anonymous.as_bytes()), "{anonymous}");
        }
    }
}
