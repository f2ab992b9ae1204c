//! Whether a response may be given to others than the one who asked (RFC 9111, 3).

use crate::date::date_ms;
use crate::directives::Directives;
use crate::fields::{Field, has, only, values};

/// How long a response without a word about it covers for an app that does not answer.
const ERRORS_S: u64 = 3600;
/// The endings of request headers that identify a client, such as `X-Api-Key` and `Private-Token`.
const CREDENTIALS: [&str; 10] = [
    "cookie",
    "authorization",
    "key",
    "token",
    "secret",
    "password",
    "auth",
    "jwt",
    "assertion",
    "session",
];

/// Which responses of an app may be stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Policy {
    /// For apps with `[cdn]`, whose caching headers are meant for a shared cache.
    Full,
    /// For other apps, whose headers are meant for browsers: only `public, immutable` responses
    /// other than HTML, and only to requests without credentials.
    Assets,
}

impl Policy {
    pub fn of(has_cdn: bool) -> Self {
        if has_cdn { Self::Full } else { Self::Assets }
    }

    /// Whether any response to this request could be stored.
    pub(crate) fn admits(self, request: &[Field<'_>]) -> bool {
        self == Self::Full || !is_personal(request)
    }
}

/// Until when a response is used, in seconds of its age.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lifetime {
    pub fresh_s: u64,
    /// How much longer it is given out while a new one is fetched.
    pub revalidate_s: u64,
    /// How much longer it is given out while there is no new one to be had.
    pub errors_s: u64,
}

/// Why a response is for one request only.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// It was made for a person. Others may get something for everybody at the same URL.
    Personal,
    /// It is not to be kept, or not for any time.
    Passing,
}

/// Whether a request header identifies the client.
pub fn is_credential(name: &[u8]) -> bool {
    CREDENTIALS.iter().any(|ending| {
        name[name.len().saturating_sub(ending.len())..].eq_ignore_ascii_case(ending.as_bytes())
    })
}

/// Whether a request has credentials.
pub fn is_personal(request: &[Field<'_>]) -> bool {
    request.iter().any(|field| is_credential(field.0))
}

fn is_html(response: &[Field<'_>]) -> bool {
    values(response, "content-type")
        .any(|value| value.windows(4).any(|word| word.eq_ignore_ascii_case(b"html")))
}

/// What may be kept, for how long, and whether those who tell who they are get it too.
pub fn storable(
    policy: Policy,
    request: &[Field<'_>],
    status: u16,
    response: &[Field<'_>],
    now_ms: u64,
) -> Result<(Lifetime, bool), Refusal> {
    let (directives, targeted) = Directives::of(response);
    // An app that gives out a cookie means one browser, whatever else it says.
    if directives.private || has(response, "set-cookie") || !policy.admits(request) {
        return Err(Refusal::Personal);
    }
    let is_unknown = directives.must_understand && !is_understood(status);
    if directives.no_store || directives.no_cache || is_unknown || is_specific_to_request(status) {
        return Err(Refusal::Passing);
    }
    if policy == Policy::Assets
        && (!directives.public || !directives.immutable || is_html(response))
    {
        return Err(Refusal::Passing);
    }
    let shared = directives.public || directives.s_maxage.is_some();
    // Frameworks send `public` and `s-maxage` from behind a login too.
    if is_personal(request) && !(shared && (directives.immutable || targeted)) {
        return Err(Refusal::Personal);
    }
    let expires = || if targeted { None } else { until_expiry(response, now_ms) };
    let fresh_s = directives.s_maxage.or(directives.max_age).or_else(expires);
    let Some(fresh_s) = fresh_s else { return Err(Refusal::Passing) };
    let lifetime = match directives {
        Directives { must_revalidate: true, .. } => {
            Lifetime { fresh_s, revalidate_s: 0, errors_s: 0 }
        }
        _ => {
            let silent = if directives.s_maxage.is_some() || status >= 500 { 0 } else { ERRORS_S };
            Lifetime {
                fresh_s,
                revalidate_s: directives.stale_while_revalidate.unwrap_or(0),
                errors_s: directives.stale_if_error.unwrap_or(silent),
            }
        }
    };
    if lifetime.fresh_s == 0 && lifetime.revalidate_s == 0 {
        return Err(Refusal::Passing);
    }
    Ok((lifetime, shared))
}

/// Whether a status describes the request or its sender rather than the resource. Caching it would
/// let one client deny the resource to all others.
pub fn is_specific_to_request(status: u16) -> bool {
    matches!(status, ..200 | 304 | 401 | 403 | 406..=408 | 411..=413 | 415..=417 | 421 | 425 | 426)
        || matches!(status, 428 | 429 | 431 | 511)
}

/// Whether RFC 9110 defines the status.
fn is_understood(status: u16) -> bool {
    matches!(status, 200..=206 | 300..=305 | 307 | 308 | 400..=417 | 421 | 422 | 426 | 500..=505)
}

/// `Expires` against the date of the response. A date that cannot be read is in the past.
fn until_expiry(response: &[Field<'_>], now_ms: u64) -> Option<u64> {
    if !has(response, "expires") {
        return None;
    }
    let expires = only(response, "expires").and_then(date_ms).unwrap_or(0);
    let date = only(response, "date").and_then(date_ms).unwrap_or(now_ms);
    Some(expires.saturating_sub(date) / 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 784_111_777_000;

    fn judge(request: &[Field<'_>], response: &[Field<'_>]) -> Result<(Lifetime, bool), Refusal> {
        storable(Policy::Full, request, 200, response, NOW)
    }

    fn says(cache_control: &str) -> Result<(Lifetime, bool), Refusal> {
        judge(&[], &[(b"cache-control", cache_control.as_bytes())])
    }

    #[test]
    fn nothing_private_is_ever_shared() {
        for private in ["private, max-age=60", "max-age=60, PRIVATE", "public, private, s-maxage=9"]
        {
            assert_eq!(says(private), Err(Refusal::Personal), "{private}");
        }
        for passing in ["no-store, max-age=60", "no-cache, public, max-age=60", "max-age=0"] {
            assert_eq!(says(passing), Err(Refusal::Passing), "{passing}");
        }
        let public: Field<'_> = (b"cache-control", b"public, max-age=60, s-maxage=60");
        let cookie: Field<'_> = (b"set-cookie", b"session=1");
        assert_eq!(judge(&[], &[public, cookie]), Err(Refusal::Personal));
    }

    #[test]
    fn a_response_to_credentials_is_stored_only_if_immutable_or_addressed_to_the_cdn() {
        for name in ["Cookie", "Authorization", "X-API-Key", "apikey", "X-Auth-Token"] {
            let is_stored = |field: &str, value: &str| {
                judge(&[(name.as_bytes(), b"1")], &[(field.as_bytes(), value.as_bytes())]).is_ok()
            };
            for value in ["public, max-age=60", "s-maxage=60"] {
                assert!(!is_stored("cache-control", value), "{name}: {value}");
                assert!(is_stored("cache-control", &format!("{value}, immutable")));
                assert!(is_stored("cdn-cache-control", value), "{name}: {value}");
            }
            assert!(!is_stored("cache-control", "max-age=60, immutable"));
            assert!(!is_stored("cdn-cache-control", "max-age=60"));
        }
        for name in ["Accept", "User-Agent", "Referer", "Sec-Fetch-User", "Keep-Alive", "TE"] {
            assert!(!is_credential(name.as_bytes()), "{name}");
        }
        assert!(!says("max-age=60").unwrap().1, "those with cookies get their own");
    }

    #[test]
    fn a_response_that_says_nothing_of_time_is_not_kept() {
        assert_eq!(judge(&[], &[]), Err(Refusal::Passing));
        assert_eq!(says("public"), Err(Refusal::Passing));
        let modified: Field<'_> = (b"last-modified", b"Sun, 06 Nov 1984 08:49:37 GMT");
        assert_eq!(judge(&[], &[modified]), Err(Refusal::Passing));
    }

    #[test]
    fn what_is_said_for_shared_caches_counts_first_and_expires_last() {
        assert_eq!(says("max-age=60, s-maxage=10").unwrap().0.fresh_s, 10);
        let date: Field<'_> = (b"date", b"Sun, 06 Nov 1994 08:49:37 GMT");
        let expires: Field<'_> = (b"expires", b"Sun, 06 Nov 1994 08:50:07 GMT");
        assert_eq!(judge(&[], &[date, expires]).unwrap().0.fresh_s, 30);
        let max_age: Field<'_> = (b"cache-control", b"max-age=7");
        assert_eq!(judge(&[], &[date, expires, max_age]).unwrap().0.fresh_s, 7);
        assert_eq!(judge(&[], &[date, (b"expires", b"0")]), Err(Refusal::Passing));
        assert_eq!(judge(&[], &[date, expires, expires]), Err(Refusal::Passing));
    }

    #[test]
    fn stale_answers_are_allowed_unless_the_app_forbids_them() {
        let (lifetime, _) = says("max-age=60, stale-while-revalidate=30").unwrap();
        assert_eq!(lifetime, Lifetime { fresh_s: 60, revalidate_s: 30, errors_s: ERRORS_S });
        for strict in ["must-revalidate", "proxy-revalidate"] {
            let (lifetime, _) = says(&format!(
                "max-age=60, stale-while-revalidate=30, stale-if-error=30, {strict}"
            ))
            .unwrap();
            assert_eq!(lifetime, Lifetime { fresh_s: 60, revalidate_s: 0, errors_s: 0 });
        }
        assert_eq!(says("s-maxage=60").unwrap().0.errors_s, 0);
        assert_eq!(says("s-maxage=60, stale-if-error=5").unwrap().0.errors_s, 5);
    }

    #[test]
    fn any_status_with_explicit_freshness_is_stored_unless_it_is_about_the_request() {
        let fields: [Field<'_>; 1] = [(b"cache-control", b"public, max-age=60")];
        for status in [100, 304, 401, 403, 412, 416, 429, 431] {
            assert_eq!(
                storable(Policy::Full, &[], status, &fields, NOW),
                Err(Refusal::Passing),
                "{status}"
            );
        }
        for status in [201, 299, 400, 404, 451, 500, 503, 599] {
            assert!(storable(Policy::Full, &[], status, &fields, NOW).is_ok(), "{status}");
            assert!(storable(Policy::Full, &[], status, &[], NOW).is_err(), "{status}");
        }
        let strict: [Field<'_>; 1] = [(b"cache-control", b"max-age=60, must-understand")];
        assert!(storable(Policy::Full, &[], 200, &strict, NOW).is_ok());
        assert!(storable(Policy::Full, &[], 599, &strict, NOW).is_err());
    }
}
