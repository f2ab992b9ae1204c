//! Comparisons of a purge with a stored response. Purging too much only costs a miss, so they
//! are lenient.

use rung_api::{Purge, without_port};

use crate::fields::{Field, elements, values};

/// The cache adds this tag to pages. A purge cannot name it, because it contains a space.
const PAGE_TAG: &[u8] = b"rung page";
/// An app serves its domain under these labels too.
const HOST_PREFIXES: [&str; 2] = ["www.", "cdn."];

/// Whether a purged URL covers a stored one. A final `*` in `wanted_path` matches any rest.
pub fn matches_url((wanted_host, wanted_path): (&str, &str), (host, path): (&str, &str)) -> bool {
    if !domains(without_port(host)).any(|own| domains(wanted_host).any(|wanted| own == wanted)) {
        return false;
    }
    let Some(start) = wanted_path.strip_suffix('*') else {
        return decoded(path).eq(decoded(wanted_path));
    };
    let mut own = decoded(path);
    path.starts_with(start) || decoded(start).all(|byte| own.next() == Some(byte))
}

/// The stored tag that a purge of `wanted` removes among the responses of an app.
pub fn stored_tag<'a>(wanted: &'a str, app: &str) -> &'a [u8] {
    if wanted.strip_prefix(Purge::PAGES_TAG) == Some(app) { PAGE_TAG } else { wanted.as_bytes() }
}

/// The tag that a response gets if it is a page.
pub fn page_tag(response: &[Field<'_>]) -> Option<&'static [u8]> {
    is_page(response).then_some(PAGE_TAG)
}

/// Whether a response can name the assets of a release, so that a deploy must purge it.
fn is_page(response: &[Field<'_>]) -> bool {
    let Some(content_type) = values(response, "content-type").next() else { return true };
    let content_type = String::from_utf8_lossy(content_type).to_ascii_lowercase();
    let essence = content_type.split(';').next().unwrap_or_default().trim();
    let is_text = essence.starts_with("text/")
        || (essence.starts_with("application/")
            && ["json", "xml", "javascript"].iter().any(|suffix| essence.ends_with(suffix)));
    let mut directives = elements(response, "cache-control");
    essence.contains("html")
        || (is_text && !directives.any(|it| it.eq_ignore_ascii_case(b"immutable")))
}

/// The host without a final dot, and the domain of which it may be an alias.
fn domains(host: &str) -> impl Iterator<Item = &str> {
    let host = host.trim_end_matches('.');
    std::iter::once(host).chain(HOST_PREFIXES.iter().find_map(|prefix| host.strip_prefix(prefix)))
}

/// The bytes of a path and query without percent-encoding. An invalid escape stays as it is.
fn decoded(text: &str) -> impl Iterator<Item = u8> {
    let mut rest = text.as_bytes();
    std::iter::from_fn(move || {
        let digit = |at: usize| char::from(*rest.get(at)?).to_digit(16);
        let (byte, length) = match (*rest.first()?, digit(1), digit(2)) {
            (b'%', Some(high), Some(low)) => ((high * 16 + low) as u8, 3),
            (byte, ..) => (byte, 1),
        };
        rest = &rest[length..];
        Some(byte)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn purges(url: &str, host: &str, path: &str) -> bool {
        let Ok(Purge::Url { host: wanted_host, path: wanted_path }) = Purge::url(url) else {
            panic!("{url} is not a URL");
        };
        matches_url((&wanted_host, &wanted_path), (host, path))
    }

    #[test]
    fn every_spelling_of_a_path_matches_every_other() {
        let spellings = ["/é~ 1?q=ü", "/%C3%A9~%201?q=%C3%BC", "/%c3%a9%7E%20%31?q=%c3%bc"];
        for stored in spellings {
            for wanted in spellings.iter().chain(&["/é*", "/%c3%A9%7e*", "/*"]) {
                assert!(purges(&format!("a.test{wanted}"), "a.test", stored), "{wanted} {stored}");
            }
            for other in ["/é", "/è*", "/é%2A", "/é~ 1?q=üü*"] {
                assert!(!purges(&format!("a.test{other}"), "a.test", stored), "{other} {stored}");
            }
        }
        assert!(purges("a.test/100%", "a.test", "/100%25"));
    }

    #[test]
    fn a_domain_and_its_aliases_are_purged_together() {
        let hosts = ["a.test", "www.a.test", "cdn.a.test:8444", "a.test.:80"];
        for wanted in hosts {
            assert!(hosts.iter().all(|host| purges(&format!("{wanted}/"), host, "/")), "{wanted}");
            for other in ["api.a.test", "wwwa.test", "www.b.test"] {
                assert!(!purges(&format!("{wanted}/"), other, "/"), "{wanted} {other}");
            }
        }
    }

    #[test]
    fn pages_are_text_that_may_change() {
        for (content_type, cache_control, expected) in [
            ("Text/HTML; charset=utf-8", "immutable", true),
            ("application/manifest+json", "max-age=9", true),
            ("text/css", "max-age=9", true),
            ("text/css", "max-age=9, immutable", false),
            ("image/svg+xml", "max-age=9", false),
            ("video/mp4", "max-age=9", false),
        ] {
            let fields: [Field<'_>; 2] = [
                (b"Content-Type", content_type.as_bytes()),
                (b"cache-control", cache_control.as_bytes()),
            ];
            let Purge::Tag(tag) = Purge::pages("shop") else { panic!("pages have a tag") };
            let purged = |app| page_tag(&fields) == Some(stored_tag(&tag, app));
            assert_eq!((purged("shop"), purged("blog")), (expected, false), "{content_type}");
        }
    }
}
