//! Header fields: what each means to a proxy, and where it lies in a head.

/// A part of a head's bytes. Heads are at most a few hundred KiB, so 32 bits do.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Span {
    pub start: u32,
    pub end: u32,
}

impl Span {
    /// Where `part`, a sub-slice of `whole`, lies in it.
    pub(crate) fn of(part: &[u8], whole: &[u8]) -> Span {
        let start = part.as_ptr() as usize - whole.as_ptr() as usize;
        debug_assert!(start + part.len() <= whole.len());
        Span { start: start as u32, end: (start + part.len()) as u32 }
    }

    /// The bytes it names in `whole`.
    pub fn get(self, whole: &[u8]) -> &[u8] {
        &whole[self.start as usize..self.end as usize]
    }

    pub fn is_empty(self) -> bool {
        self.start == self.end
    }
}

/// What a field means to a proxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FieldKind {
    /// Of no concern here; forwarded as it is.
    Other,
    Host,
    ContentLength,
    TransferEncoding,
    Connection,
    Upgrade,
    Expect,
    /// Meant for one connection only (RFC 9110, 7.6.1).
    HopByHop,
    /// `Keep-Alive`: hop by hop, and tells how long an instance keeps an idle
    /// connection.
    KeepAlive,
    /// What a proxy says of the client. From a client itself it is a claim that
    /// nobody checked; it is dropped.
    ProxySaid,
    RequestId,
    Date,
    Accept,
    Cookie,
    /// Named by the message's own `Connection` field, and so removed.
    Listed,
    /// A name such as `Content_Length`, which CGI-like servers cannot tell from
    /// the real one; dropped.
    Alias,
}

/// One header field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Field {
    pub name: Span,
    pub value: Span,
    pub kind: FieldKind,
}

/// What only a proxy may say of a request: where it came from, what it asked for, and
/// which files the proxy would send by itself. Frameworks believe these fields, some
/// without being told to. By their length, so that a field is compared with few of them.
fn said_by_proxies(length: usize) -> &'static [&'static str] {
    match length {
        5 => &["proxy"],
        8 => &["x-scheme"],
        9 => &["client-ip", "forwarded", "path-info", "rung-site", "x-real-ip"],
        11 => &["remote-user", "script-name", "x-client-ip"],
        12 => &["x-url-scheme"],
        13 => &["x-remote-user", "x-rewrite-url", "x-script-name"],
        14 => &["true-client-ip", "x-original-for", "x-original-uri", "x-original-url"],
        15 => &["front-end-https", "x-accel-mapping", "x-original-host", "x-sendfile-type"],
        16 => &["x-original-proto"],
        19 => &["x-cluster-client-ip"],
        _ => &[],
    }
}

/// Begins a family of such names that is open at its end.
const FORWARDED: &[u8] = b"x-forwarded";
/// The longest name that is known here.
const LONGEST: usize = 19;

/// What the field of that name means, ignoring case.
pub fn classify(name: &[u8]) -> FieldKind {
    if name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-') {
        return classify_exact(name);
    }
    classify_alias(name)
}

fn classify_exact(name: &[u8]) -> FieldKind {
    if is_said_by_proxies(name) {
        return FieldKind::ProxySaid;
    }
    let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
    let kind = |hit: bool, kind: FieldKind| if hit { kind } else { FieldKind::Other };
    match name.len() {
        2 => kind(is("te"), FieldKind::HopByHop),
        4 if is("host") => FieldKind::Host,
        4 => kind(is("date"), FieldKind::Date),
        6 if is("accept") => FieldKind::Accept,
        6 if is("cookie") => FieldKind::Cookie,
        6 => kind(is("expect"), FieldKind::Expect),
        7 if is("upgrade") => FieldKind::Upgrade,
        7 => kind(is("trailer"), FieldKind::HopByHop),
        10 if is("connection") => FieldKind::Connection,
        10 => kind(is("keep-alive"), FieldKind::KeepAlive),
        12 => kind(is("x-request-id"), FieldKind::RequestId),
        14 => kind(is("content-length"), FieldKind::ContentLength),
        16 => kind(is("proxy-connection"), FieldKind::HopByHop),
        17 => kind(is("transfer-encoding"), FieldKind::TransferEncoding),
        18 => kind(is("proxy-authenticate"), FieldKind::HopByHop),
        LONGEST => kind(is("proxy-authorization"), FieldKind::HopByHop),
        _ => FieldKind::Other,
    }
}

fn is_said_by_proxies(name: &[u8]) -> bool {
    let begins = name.get(..FORWARDED.len());
    begins.is_some_and(|start| start.eq_ignore_ascii_case(FORWARDED))
        || said_by_proxies(name.len())
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// A name with other characters than letters, digits and hyphens is compared as CGI, WSGI,
/// Rack and PHP see it: they cannot tell `Content_Length` or `Content.Length` from the real
/// one.
fn classify_alias(name: &[u8]) -> FieldKind {
    let mut folded = [0; LONGEST + 1];
    let length = name.len().min(folded.len());
    for (to, from) in folded.iter_mut().zip(name) {
        *to = if from.is_ascii_alphanumeric() { *from } else { b'-' };
    }
    match classify_exact(&folded[..length]) {
        FieldKind::Other | FieldKind::Accept | FieldKind::Cookie => FieldKind::Other,
        _ => FieldKind::Alias,
    }
}

/// The elements of a comma-separated list, without blanks around them and
/// without empty ones.
pub fn list_elements(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii).filter(|token| !token.is_empty())
}

/// Whether every byte may stand in a token (RFC 9110, 5.6.2).
pub fn is_token(bytes: &[u8]) -> bool {
    !bytes.is_empty()
        && bytes
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_known_whatever_their_case() {
        assert_eq!(classify(b"Host"), FieldKind::Host);
        assert_eq!(classify(b"CONTENT-LENGTH"), FieldKind::ContentLength);
        assert_eq!(classify(b"Transfer-encoding"), FieldKind::TransferEncoding);
        assert_eq!(classify(b"X-Forwarded-Whatever-Comes"), FieldKind::ProxySaid);
        assert_eq!(classify(b"x-forwarded-for"), FieldKind::ProxySaid);
        assert_eq!(classify(b"Proxy"), FieldKind::ProxySaid);
        assert_eq!(classify(b"Proxy-Authorization"), FieldKind::HopByHop);
        assert_eq!(classify(b"Accept-Language"), FieldKind::Other);
        assert_eq!(classify(b""), FieldKind::Other);
    }

    #[test]
    fn whatever_only_a_proxy_may_say_is_known_in_every_spelling() {
        let open = ["", "-", "-for", "-host", "-port", "-proto", "-protocol", "-prefix", "-server"];
        let open = open.iter().map(|end| format!("x-forwarded{end}"));
        // Whatever their length, by which other names are told apart.
        let lengths = (1..40).map(|length| format!("x-forwarded-{}", "y".repeat(length)));
        let listed = (0..=LONGEST).flat_map(said_by_proxies).map(|name| name.to_string());
        for name in open.chain(lengths).chain(listed) {
            let upper = name.to_ascii_uppercase();
            assert_eq!(classify(name.as_bytes()), FieldKind::ProxySaid, "{name}");
            assert_eq!(classify(upper.as_bytes()), FieldKind::ProxySaid, "{upper}");
            for odd in ["_", ".", "~"] {
                let alias = name.replace('-', odd);
                let kind = classify(alias.as_bytes());
                let expected = if alias == name { FieldKind::ProxySaid } else { FieldKind::Alias };
                assert_eq!(kind, expected, "{alias}");
            }
        }
    }

    #[test]
    fn names_that_a_cgi_server_would_confuse_are_aliases() {
        assert_eq!(classify(b"X_Forwarded_For"), FieldKind::Alias);
        assert_eq!(classify(b"content_length"), FieldKind::Alias);
        assert_eq!(classify(b"X-Forwarded_Proto"), FieldKind::Alias);
        assert_eq!(classify(b"X_Forwarded_Very_Long_Indeed"), FieldKind::Alias);
        assert_eq!(classify(b"my_header"), FieldKind::Other);
    }

    #[test]
    fn list_elements_are_trimmed() {
        let elements: Vec<_> = list_elements(b" close,, X-Foo \t,bar").collect();
        assert_eq!(elements, [b"close".as_slice(), b"X-Foo", b"bar"]);
    }
}
