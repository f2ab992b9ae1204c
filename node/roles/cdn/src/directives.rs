//! What a response says of how it may be cached (RFC 9111, 5.2.2).

use crate::fields::{Field, elements, values};
use crate::structured::{Member, dictionary};

/// A lifetime that is too long for its number (RFC 9111, 1.2.2).
pub const FOREVER: u64 = 1 << 31;

/// Directives of a response. Those with an argument are `None` when they are missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Directives {
    pub no_store: bool,
    pub no_cache: bool,
    pub private: bool,
    pub public: bool,
    pub immutable: bool,
    /// `must-revalidate` or `proxy-revalidate`.
    pub must_revalidate: bool,
    pub must_understand: bool,
    pub max_age: Option<u64>,
    pub s_maxage: Option<u64>,
    pub stale_while_revalidate: Option<u64>,
    pub stale_if_error: Option<u64>,
}

impl Directives {
    /// Returns the directives, and whether they come from `CDN-Cache-Control`, which takes
    /// precedence if it is valid (RFC 9213).
    pub fn of(response: &[Field<'_>]) -> (Directives, bool) {
        let read = |name| {
            let mut directives = Directives::default();
            elements(response, name).for_each(|element| directives.take(element));
            directives
        };
        let targeted = values(response, "cdn-cache-control").collect::<Vec<_>>().join(&b","[..]);
        if let Some(directives) = dictionary(&targeted).as_deref().and_then(Directives::targeted) {
            return (directives, true);
        }
        // A typo must not publish a private page, so an invalid field can still forbid caching.
        let (mut directives, invalid) = (read("cache-control"), read("cdn-cache-control"));
        directives.private |= invalid.private;
        directives.no_store |= invalid.no_store;
        directives.no_cache |= invalid.no_cache;
        (directives, false)
    }

    /// The last of several members counts. Returns `None` if a lifetime is not an integer.
    fn targeted(members: &[Member<'_>]) -> Option<Directives> {
        let mut directives = Directives::default();
        for (name, value) in members.iter().rev().filter(|member| member.1 != b"?0") {
            let is_lifetime = name.ends_with(b"age") || name.starts_with(b"stale-");
            let before = directives;
            directives.take(&[name, &b"="[..], value].concat());
            if is_lifetime && directives != before && !value.iter().all(u8::is_ascii_digit) {
                return None;
            }
        }
        Some(directives)
    }

    /// Where a directive is repeated, the first one counts.
    fn take(&mut self, element: &[u8]) {
        let equals = element.iter().position(|byte| *byte == b'=').unwrap_or(element.len());
        let (name, argument) = element.split_at(equals);
        let name = name.trim_ascii().to_ascii_lowercase();
        let first = |known: &mut Option<u64>| {
            known.get_or_insert_with(|| seconds(argument.get(1..).unwrap_or_default()));
        };
        match &name[..] {
            b"no-store" => self.no_store = true,
            // `private` and `no-cache` may name fields that they are about; here they are
            // always about the whole response, which is never less careful.
            b"no-cache" => self.no_cache = true,
            b"private" => self.private = true,
            b"public" => self.public = true,
            b"immutable" => self.immutable = true,
            b"must-revalidate" | b"proxy-revalidate" => self.must_revalidate = true,
            b"must-understand" => self.must_understand = true,
            b"max-age" => first(&mut self.max_age),
            b"s-maxage" => first(&mut self.s_maxage),
            b"stale-while-revalidate" => first(&mut self.stale_while_revalidate),
            b"stale-if-error" => first(&mut self.stale_if_error),
            _ => {}
        }
    }
}

/// What is no number is no time at all: such a response is stale.
fn seconds(argument: &[u8]) -> u64 {
    let argument = argument.trim_ascii();
    let quoted = argument.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
    let digits = quoted.unwrap_or(argument);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return 0;
    }
    let value = std::str::from_utf8(digits).unwrap_or_default().parse().unwrap_or(FOREVER);
    value.min(FOREVER)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(value: &str) -> Directives {
        Directives::of(&[(b"Cache-Control", value.as_bytes())]).0
    }

    #[test]
    fn directives_are_read_whatever_their_case_and_spacing() {
        let read = read(r#"Public , MAX-AGE = 60,s-maxage="30", stale-if-error=5,unknown="a,b""#);
        let expected = Directives {
            public: true,
            max_age: Some(60),
            s_maxage: Some(30),
            stale_if_error: Some(5),
            ..Directives::default()
        };
        assert_eq!(read, expected);
    }

    #[test]
    fn the_first_of_several_counts_and_nonsense_is_no_time() {
        assert_eq!(read("max-age=1, max-age=100").max_age, Some(1));
        for nonsense in ["max-age", "max-age=", "max-age=-5", "max-age=1.5", "max-age=a"] {
            assert_eq!(read(nonsense).max_age, Some(0), "{nonsense}");
        }
        assert_eq!(read("max-age=99999999999999999999999").max_age, Some(FOREVER));
    }

    #[test]
    fn fields_that_private_names_make_the_whole_response_private() {
        assert!(read(r#"private="set-cookie, x-user", max-age=5"#).private);
    }

    #[test]
    fn what_is_meant_for_cdns_counts_alone() {
        let fields: [Field<'_>; 2] =
            [(b"cache-control", b"no-store"), (b"cdn-cache-control", b"max-age=9")];
        let (directives, targeted) = Directives::of(&fields);
        assert!(targeted && !directives.no_store);
        assert_eq!(directives.max_age, Some(9));
    }

    #[test]
    fn an_invalid_cdn_cache_control_is_ignored_unless_it_forbids_caching() {
        let with = |value: &'static str| {
            Directives::of(&[
                (b"cache-control", b"max-age=1"),
                (b"cdn-cache-control", value.as_bytes()),
            ])
        };
        for invalid in ["", "max-age=9, &&&", "max-age =9", "max-age=\"9\"", "max-age=-9"] {
            assert_eq!(with(invalid), (read("max-age=1"), false), "{invalid}");
        }
        assert!(with("Private").0.private && with("no-store, &&&").0.no_store);
        assert_eq!(with("max-age=5, other=\"x\", max-age=9"), (read("max-age=9"), true));
    }
}
