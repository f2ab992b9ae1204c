//! What the balancer answers in place of an app: proofs for certificate authorities, and the
//! way to HTTPS.

use bytes::Bytes;

use crate::config::cache::{CachedBody, CachedResponse};
use crate::protocol::request_head::{Method, split_port};
use crate::protocol::rewrite::write_field;
use crate::request::{Forwarding, Record, Refusal};
use crate::state::snapshot::{App, host_key};

/// Where authorities look for proofs (RFC 8555, 8.3).
const PROOFS: &[u8] = b"/.well-known/acme-challenge/";

impl Forwarding<'_> {
    /// Serves a pending ACME challenge for any host, also if no app has the request's path.
    /// Returns whether it did.
    pub(crate) async fn answer_challenge(&mut self, record: &mut Record) -> Result<bool, Refusal> {
        let reads = matches!(self.request.method, Method::Get | Method::Head);
        let proof = self.proof().filter(|_| reads && self.request.is_without_body());
        // The app supplies only the timeout for sending.
        let app = self.worker.shared.snapshot.load().any_app().cloned();
        let Some((proof, app)) = proof.zip(app) else { return Ok(false) };
        self.answer(response(b"200 OK", None, proof), &app, record).await
    }

    /// Redirects to HTTPS if the app demands it. Returns whether it did.
    pub(crate) async fn answer_itself(
        &mut self,
        app: &App,
        record: &mut Record,
    ) -> Result<bool, Refusal> {
        let url = self.secure_url(app).filter(|_| self.request.is_without_body());
        let Some(url) = url else { return Ok(false) };
        // Whatever the method, it is to be repeated there as it is.
        let redirect = response(b"308 Permanent Redirect", Some(&url), String::new());
        self.answer(redirect, app, record).await
    }

    /// What an authority wants to read at this path.
    fn proof(&self) -> Option<String> {
        let token = self.request.path().strip_prefix(PROOFS)?;
        let proofs = self.worker.shared.proofs.load();
        proofs.get(std::str::from_utf8(token).ok()?).cloned()
    }

    /// The same URL by HTTPS, where the app wants that and browsers would trust us.
    fn secure_url(&self, app: &App) -> Option<Vec<u8>> {
        if !app.https_only || self.session.forwarded.https {
            return None;
        }
        let given = self.request.bytes(self.request.host);
        let host = String::from_utf8(host_key(given)).ok()?;
        let by_proxy = self.session.forwarded.is_scheme_from_proxy && !host.is_empty();
        if !by_proxy && !self.worker.shared.certificates.has_issued(&host) {
            return None;
        }
        // Clients that see a port here see ours there too.
        let port = match (split_port(given).1, self.worker.shared.config.https) {
            _ if by_proxy => String::new(),
            (b"" | b"80", _) | (_, None) => String::new(),
            (_, Some(https)) => format!(":{}", https.port()),
        };
        let mut url = format!("https://{host}{port}").into_bytes();
        url.extend_from_slice(self.request.path());
        Some(url)
    }
}

fn response(status: &[u8], location: Option<&[u8]>, body: String) -> CachedResponse {
    let mut head = [b"HTTP/1.1 ", status, b"\r\n"].concat();
    if let Some(location) = location {
        write_field(b"location", location, &mut head);
    }
    write_field(b"content-type", b"text/plain", &mut head);
    write_field(b"cache-control", b"no-store", &mut head);
    write_field(b"content-length", body.len().to_string().as_bytes(), &mut head);
    head.extend_from_slice(b"\r\n");
    CachedResponse { head, body: CachedBody::Memory(Bytes::from(body)) }
}
