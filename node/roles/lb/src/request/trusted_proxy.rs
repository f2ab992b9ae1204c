//! The client's address and scheme, as a trusted proxy reports them in a request's headers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::config::networks::Networks;
use crate::protocol::request_head::RequestHead;
use crate::protocol::rewrite::ForwardedBy;
use crate::request::session::Session;

/// Returns the rightmost entry of `X-Forwarded-For` that is not a trusted proxy. Entries to its
/// left come from the client. The search stops at an entry that is not an address, and returns
/// the proxy that wrote it.
pub fn client_address(request: &RequestHead, peer: IpAddr, trusted: &Networks) -> IpAddr {
    let mut client = peer;
    for entry in entries_from_right(request, "x-forwarded-for") {
        match parse_address(entry) {
            Some(address) if trusted.contains(client) => client = address,
            _ => break,
        }
    }
    client
}

/// Whether the nearest proxy reports HTTPS in `X-Forwarded-Proto`; `None` if it reports nothing.
fn is_https(request: &RequestHead) -> Option<bool> {
    let scheme = entries_from_right(request, "x-forwarded-proto").next()?;
    let schemes = [("https", true), ("http", false), ("wss", true), ("ws", false)];
    let known = schemes.iter().find(|(name, _)| scheme.eq_ignore_ascii_case(name.as_bytes()));
    known.map(|(_, https)| *https)
}

/// The elements of a list that may span several header lines, last one first.
fn entries_from_right<'a>(
    request: &'a RequestHead,
    name: &'a str,
) -> impl Iterator<Item = &'a [u8]> {
    let lines = request
        .fields
        .iter()
        .rev()
        .filter(move |field| request.bytes(field.name).eq_ignore_ascii_case(name.as_bytes()));
    let entries = lines.flat_map(|field| request.bytes(field.value).rsplit(|byte| *byte == b','));
    entries.map(<[u8]>::trim_ascii)
}

/// Some proxies, such as Azure's, add the client's port.
fn parse_address(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?;
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    bare.parse::<IpAddr>().ok().or_else(with_port).map(|address| address.to_canonical())
}

impl Session {
    /// Replaces the peer, which is one of `trusted`, with the client that it reports, until
    /// [`Session::restore_peer`].
    pub fn trust_proxy(&mut self, request: &RequestHead, trusted: &Networks) {
        let client = client_address(request, self.client, trusted);
        let reported = is_https(request);
        let mut forwarded = ForwardedBy::new(client, reported.unwrap_or(self.forwarded.https));
        forwarded.is_scheme_from_proxy = reported.is_some();
        self.peer = Some((
            std::mem::replace(&mut self.client, client),
            std::mem::replace(&mut self.forwarded, Arc::new(forwarded)),
        ));
    }

    /// A proxy's next request on this connection may come from another client.
    #[inline]
    pub fn restore_peer(&mut self) {
        if let Some(peer) = self.peer.take() {
            (self.client, self.forwarded) = peer;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::head::HeadLimits;
    use crate::protocol::request_head::parse_request;

    fn head(fields: &str) -> RequestHead {
        let text = format!("GET / HTTP/1.1\r\nHost: a\r\n{fields}\r\n\r\n");
        parse_request(text.as_bytes(), &HeadLimits::default()).unwrap().unwrap().0
    }

    #[test]
    fn the_client_is_the_rightmost_untrusted_address() {
        let trusted = Networks::new(&["10.0.0.0/8".parse().unwrap()]);
        for (fields, expected) in [
            ("Accept: */*", "10.0.0.1"),
            ("X-Forwarded-For: 192.0.2.9, 192.0.2.1, 10.0.0.2", "192.0.2.1"),
            ("X-Forwarded-For: 192.0.2.9\r\nx-forwarded-for: 192.0.2.1", "192.0.2.1"),
            ("X-Forwarded-For: 10.0.0.3,10.0.0.2", "10.0.0.3"),
            ("X-Forwarded-For: 192.0.2.9, unknown, 10.0.0.2", "10.0.0.2"),
            ("Connection: x-forwarded-for\r\nX-Forwarded-For: 192.0.2.1", "192.0.2.1"),
            ("X-Forwarded-For: 192.0.2.9,", "10.0.0.1"),
            ("X-Forwarded-For: 192.0.2.1:4711", "192.0.2.1"),
            ("X-Forwarded-For: [2001:db8::1]:4711", "2001:db8::1"),
            ("X-Forwarded-For: [2001:db8::1]", "2001:db8::1"),
            ("X-Forwarded-For: ::ffff:192.0.2.1", "192.0.2.1"),
            ("X-Forwarded-For: 192.0.2.1\r\nX_Forwarded_For: 192.0.2.9", "192.0.2.1"),
        ] {
            let client = client_address(&head(fields), "10.0.0.1".parse().unwrap(), &trusted);
            assert_eq!(client.to_string(), expected, "{fields}");
        }
        let stranger = "192.0.2.5".parse().unwrap();
        assert_eq!(
            client_address(&head("X-Forwarded-For: 10.0.0.2"), stranger, &trusted),
            stranger
        );
    }

    #[test]
    fn the_scheme_is_the_one_that_the_nearest_proxy_reports() {
        assert_eq!(is_https(&head("X-Forwarded-Proto: HTTPS")), Some(true));
        assert_eq!(is_https(&head("X-Forwarded-Proto: https, http")), Some(false));
        assert_eq!(is_https(&head("X-Forwarded-Proto: gopher")), None);
    }
}
