//! How old a stored response is, and what that makes it good for (RFC 9111, 4.2).

use crate::date::date_ms;
use crate::directives::FOREVER;
use crate::encoding::{Decoder, Encoder};
use crate::fields::{Field, elements, only};
use crate::storable::Lifetime;

/// What a response is good for at some moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    Fresh,
    /// It is given out, and a new one fetched.
    WhileFetching,
    /// It is given out where there is no new one to be had.
    OnErrors,
    Never,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Freshness {
    /// When it was made, by the clock of this machine.
    made_ms: u64,
    lifetime: Lifetime,
}

impl Freshness {
    /// Of a response that was asked for at `asked_ms` and begins at `now_ms`.
    pub fn of(lifetime: Lifetime, response: &[Field<'_>], asked_ms: u64, now_ms: u64) -> Freshness {
        let since_date =
            only(response, "date").and_then(date_ms).map_or(0, |date| now_ms.saturating_sub(date));
        let told = age_s(response).unwrap_or(0) * 1000;
        let by_age = told + now_ms.saturating_sub(asked_ms);
        // Without either it is as old as its way here, which was short.
        let age_ms = if told == 0 { since_date } else { by_age.max(since_date) };
        Freshness { made_ms: now_ms.saturating_sub(age_ms), lifetime }
    }

    /// Of what was made this very moment, whenever it is asked for.
    pub fn always_new(fresh_s: u64) -> Freshness {
        let lifetime = Lifetime { fresh_s, revalidate_s: 0, errors_s: 0 };
        Freshness { made_ms: u64::MAX, lifetime }
    }

    pub fn encode(&self, out: &mut Encoder) {
        let Lifetime { fresh_s, revalidate_s, errors_s } = self.lifetime;
        [self.made_ms, fresh_s, revalidate_s, errors_s].into_iter().for_each(|it| out.number(it));
    }

    pub fn decode(input: &mut Decoder<'_>) -> Option<Freshness> {
        let (made_ms, fresh_s) = (input.number()?, input.number()?);
        let (revalidate_s, errors_s) = (input.number()?, input.number()?);
        Some(Freshness { made_ms, lifetime: Lifetime { fresh_s, revalidate_s, errors_s } })
    }

    pub fn age_s(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.made_ms) / 1000
    }

    /// Seconds that it stays fresh; negative once it is stale.
    pub fn ttl_s(&self, now_ms: u64) -> i64 {
        self.lifetime.fresh_s.cast_signed().saturating_sub_unsigned(self.age_s(now_ms))
    }

    pub fn good_for(&self, now_ms: u64) -> Use {
        let age = self.age_s(now_ms);
        let Lifetime { fresh_s, revalidate_s, errors_s } = self.lifetime;
        if age < fresh_s {
            Use::Fresh
        } else if age < fresh_s.saturating_add(revalidate_s) {
            Use::WhileFetching
        } else if age < fresh_s.saturating_add(errors_s) {
            Use::OnErrors
        } else {
            Use::Never
        }
    }
}

/// Parses `Age`. The first member of a list counts, and an invalid one is ignored (RFC 9111, 5.1).
fn age_s(response: &[Field<'_>]) -> Option<u64> {
    let age = elements(response, "age").next().filter(|age| age.iter().all(u8::is_ascii_digit))?;
    Some(std::str::from_utf8(age).ok()?.parse().unwrap_or(FOREVER).min(FOREVER))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 784_111_777_000;
    const DATE: &[u8] = b"Sun, 06 Nov 1994 08:49:37 GMT";
    const LIFETIME: Lifetime = Lifetime { fresh_s: 60, revalidate_s: 30, errors_s: 600 };

    #[test]
    fn a_response_ages_from_fresh_to_useless() {
        let fresh = Freshness::of(LIFETIME, &[(b"date", DATE)], NOW, NOW);
        for (after_s, good_for) in [
            (0, Use::Fresh),
            (59, Use::Fresh),
            (60, Use::WhileFetching),
            (89, Use::WhileFetching),
            (90, Use::OnErrors),
            (659, Use::OnErrors),
            (660, Use::Never),
        ] {
            assert_eq!(fresh.good_for(NOW + after_s * 1000), good_for, "{after_s}");
        }
        assert_eq!((fresh.age_s(NOW + 5_900), fresh.ttl_s(NOW + 5_900)), (5, 55));
        assert_eq!(fresh.ttl_s(NOW + 70_000), -10);
    }

    #[test]
    fn the_age_that_other_caches_gave_it_counts() {
        let aged = Freshness::of(LIFETIME, &[(b"date", DATE), (b"age", b"50")], NOW - 2000, NOW);
        assert_eq!(aged.age_s(NOW), 52);
        let by_date = Freshness::of(LIFETIME, &[(b"date", DATE)], NOW + 39_000, NOW + 40_000);
        assert_eq!(by_date.age_s(NOW + 40_000), 40);
    }

    #[test]
    fn the_first_age_counts_and_an_invalid_one_is_ignored() {
        for (age, expected) in [
            ("7200, 0", Some(7200)),
            ("0, 7200", Some(0)),
            ("99999999999999999999999", Some(FOREVER)),
            ("-7200", None),
            ("7200.0", None),
            ("abc", None),
        ] {
            assert_eq!(age_s(&[(b"age", age.as_bytes()), (b"age", b"5")]), expected, "{age}");
        }
    }

    #[test]
    fn a_clock_that_is_ahead_makes_nothing_younger_than_new() {
        let ahead = Freshness::of(LIFETIME, &[(b"date", DATE)], NOW - 90_000, NOW - 90_000);
        assert_eq!(ahead.age_s(NOW - 90_000), 0);
        assert_eq!(ahead.good_for(NOW - 29_000), Use::WhileFetching);
    }
}
