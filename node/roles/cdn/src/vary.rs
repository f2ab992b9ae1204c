//! Which requests a response is an answer to, beside those for the same URL (RFC 9111, 4.1).

use crate::encoding::{Decoder, Encoder};
use crate::fields::{Field, elements, has};
use crate::storable::is_credential;

/// A response that depends on more than this is not kept.
const MAX_NAMES: usize = 8;
const MAX_VALUE: usize = 256;
/// The content codings that distinguish variants. Each is a bit of a set, which cache files store.
const CODINGS: [&str; 7] = ["gzip", "br", "zstd", "deflate", "dcb", "dcz", "identity"];
const IDENTITY: u8 = 1 << 6;
/// The bit for `*`.
const ANY: u8 = 1 << 7;

/// What the request of a response said in the fields that the response depends on.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Variant(Box<[Said]>);

/// `None` where the request said nothing.
type Said = (Box<str>, Option<Box<[u8]>>);

impl Variant {
    /// `None` when no other request can be known to deserve the response.
    pub fn of(request: &[Field<'_>], response: &[Field<'_>]) -> Option<Variant> {
        let mut names: Vec<Box<str>> = Vec::new();
        for name in elements(response, "vary") {
            let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
            // Everybody's cookies are their own.
            let personal = is_credential(name.as_bytes()) && has(request, &name);
            if name == "*" || personal || differs_at_the_app(request, &name) {
                return None;
            }
            names.push(name.into());
        }
        names.sort();
        names.dedup();
        if names.len() > MAX_NAMES {
            return None;
        }
        // Unknown codings are not part of the key, so other clients might not accept them.
        let is_accepted = |coding| coding_bit(coding) & codings(request) & !ANY != 0;
        if names.iter().any(|name| &**name == "accept-encoding")
            && !elements(response, "content-encoding").all(is_accepted)
        {
            return None;
        }
        let mut said = Vec::with_capacity(names.len());
        for name in names {
            let value = said_of(request, &name);
            if value.as_ref().is_some_and(|value| value.len() > MAX_VALUE) {
                return None;
            }
            said.push((name, value.map(Vec::into_boxed_slice)));
        }
        Some(Variant(said.into()))
    }

    /// Whether `request` says the same.
    pub fn matches(&self, request: &[Field<'_>]) -> bool {
        self.0.iter().all(|(name, value)| match &**name {
            // Most hits take this branch, which does not allocate.
            "accept-encoding" => value.as_deref() == Some(&[codings(request)]),
            _ => said_of(request, name).as_deref() == value.as_deref(),
        })
    }

    pub fn encode(&self, out: &mut Encoder) {
        out.number(self.0.len() as u64);
        for (name, value) in &self.0 {
            out.bytes(name.as_bytes());
            out.number(u64::from(value.is_some()));
            out.bytes(value.as_deref().unwrap_or_default());
        }
    }

    pub fn decode(input: &mut Decoder<'_>) -> Option<Variant> {
        let fields = (0..input.number()?).map(|_| {
            let name = std::str::from_utf8(input.bytes()?).ok()?;
            let (is_present, value) = (input.number()? != 0, input.bytes()?);
            Some((name.into(), is_present.then(|| value.into())))
        });
        fields.collect::<Option<_>>().map(Variant)
    }
}

/// Whether the app sees another value of a field than the cache does. The load balancer writes the
/// client's address, and removes the fields that `Connection` names.
fn differs_at_the_app(request: &[Field<'_>], name: &str) -> bool {
    matches!(name, "x-forwarded-for" | "forwarded")
        || elements(request, "connection").any(|it| it.eq_ignore_ascii_case(name.as_bytes()))
}

/// Normalizes a request field: joins its lines, drops the spaces around commas, and ignores case
/// where that has no meaning.
fn said_of(request: &[Field<'_>], name: &str) -> Option<Vec<u8>> {
    if name == "accept-encoding" {
        return Some(vec![codings(request)]);
    }
    if !has(request, name) {
        return None;
    }
    let mut all = elements(request, name).collect::<Vec<_>>().join(&b","[..]);
    if matches!(name, "accept-language" | "accept-charset") {
        all.retain(|byte| !byte.is_ascii_whitespace());
        all.make_ascii_lowercase();
    }
    Some(all)
}

/// Zero for an unknown coding.
fn coding_bit(coding: &[u8]) -> u8 {
    let coding = if coding.eq_ignore_ascii_case(b"x-gzip") { b"gzip" } else { coding };
    match CODINGS.iter().position(|known| coding.eq_ignore_ascii_case(known.as_bytes())) {
        Some(position) => 1 << position,
        None if coding == b"*" => ANY,
        None => 0,
    }
}

/// The set of known codings that a client accepts, regardless of order and weights.
fn codings(request: &[Field<'_>]) -> u8 {
    let (mut accepted, mut refused) = (0, 0);
    for element in elements(request, "accept-encoding") {
        let mut parts = element.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let bit = coding_bit(parts.next().unwrap_or_default());
        let is_refused = parts.any(|part| {
            let weight = part.strip_prefix(b"q=").or_else(|| part.strip_prefix(b"Q="));
            weight.is_some_and(|weight| weight.iter().all(|byte| b"0.".contains(byte)))
        });
        *(if is_refused { &mut refused } else { &mut accepted }) |= bit;
    }
    let implied = match (accepted & ANY, refused & ANY) {
        (ANY, _) => u8::MAX,
        (_, ANY) => 0,
        _ => IDENTITY,
    };
    (accepted | implied) & !refused
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variant(request: &[Field<'_>], vary: &str) -> Option<Variant> {
        Variant::of(request, &[(b"vary", vary.as_bytes())])
    }

    #[test]
    fn a_response_answers_requests_that_say_the_same() {
        let german: [Field<'_>; 1] = [(b"Accept-Language", b"de")];
        let kept = variant(&german, "accept-language, Accept-Language").unwrap();
        assert!(kept.matches(&[(b"accept-language", b" de "), (b"x", b"y")]));
        assert!(!kept.matches(&[(b"accept-language", b"en")]));
        assert!(!kept.matches(&[]));
        let silent = variant(&[], "accept-language").unwrap();
        assert!(silent.matches(&[]) && !silent.matches(&german));
        assert!(!silent.matches(&[(b"accept-language", b"")]), "empty is not missing");
    }

    #[test]
    fn the_same_codings_are_the_same_however_they_are_said() {
        let kept = variant(&[(b"accept-encoding", b"gzip, deflate, br")], "accept-encoding");
        let kept = kept.unwrap();
        assert!(kept.matches(&[(b"accept-encoding", b"br,GZIP;q=0.5, deflate")]));
        assert!(kept.matches(&[(b"accept-encoding", b"x-gzip, br, sdch, deflate, zstd;q=0")]));
        assert!(!kept.matches(&[(b"accept-encoding", b"gzip")]));
        assert!(!kept.matches(&[(b"accept-encoding", b"gzip;q=0, deflate, br")]));
        assert!(!kept.matches(&[]));
    }

    #[test]
    fn a_coding_that_is_not_part_of_the_key_is_not_stored() {
        let stored = |accepts: &'static [u8], coding: &'static [u8]| {
            let response: [Field<'_>; 2] =
                [(b"vary", b"Accept-Encoding"), (b"content-encoding", coding)];
            Variant::of(&[(b"accept-encoding", accepts)], &response).is_some()
        };
        assert!(stored(b"gzip", b"gzip") && stored(b"*", b"br"));
        assert!(!stored(b"sdch", b"sdch") && !stored(b"gzip", b"br") && !stored(b"*", b"sdch"));
    }

    #[test]
    fn spaces_lines_and_the_case_of_languages_do_not_matter() {
        let kept = variant(&[(b"accept-language", b"en-US, de;q=0.5")], "accept-language").unwrap();
        assert!(
            kept.matches(&[(b"accept-language", b"EN-us"), (b"accept-language", b"de; q=0.5")])
        );
        let kept = variant(&[(b"x", b"a,b")], "x").unwrap();
        assert!(kept.matches(&[(b"x", b"a , b")]) && !kept.matches(&[(b"x", b"A,b")]));
    }

    #[test]
    fn a_response_is_not_stored_if_it_varies_by_a_field_that_the_balancer_changes() {
        assert_eq!(variant(&[], "X-Forwarded-For"), None);
        assert_eq!(variant(&[], "accept, Forwarded"), None);
        let request: [Field<'_>; 2] =
            [(b"accept-language", b"de"), (b"connection", b"close, Accept-Language")];
        assert_eq!(variant(&request, "accept-language"), None);
        assert!(variant(&request, "accept").is_some());
    }

    #[test]
    fn nothing_is_kept_that_depends_on_everything_or_on_a_person() {
        assert_eq!(variant(&[], "*"), None);
        assert_eq!(variant(&[(b"cookie", b"a=1")], "Cookie"), None);
        assert_eq!(variant(&[(b"authorization", b"x")], "accept, Authorization"), None);
        let nobodys = variant(&[], "cookie").unwrap();
        assert!(nobodys.matches(&[]) && !nobodys.matches(&[(b"cookie", b"a=1")]));
        assert_eq!(variant(&[], "a,b,c,d,e,f,g,h,i"), None);
    }
}
