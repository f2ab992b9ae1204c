//! The syntax of durations in flags, `rung.toml`, the settings file and SQL hints: a whole number
//! followed by `ms`, `s`, `m`, `min`, `h` or `d`.
//!
//! Settings of PostgreSQL are not parsed here, because they follow PostgreSQL's syntax.

use std::ops::RangeInclusive;
use std::time::Duration;

pub const HOUR: Duration = Duration::from_secs(3600);
pub const DAY: Duration = Duration::from_secs(86_400);
/// A leap year.
pub const YEAR: Duration = Duration::from_secs(366 * 86_400);

/// Units and their lengths in milliseconds, the longest first.
const UNITS: [(&str, u128); 6] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("min", 60_000), ("s", 1000), ("ms", 1)];

/// Why a string is not an acceptable duration.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParseError {
    #[error("expected a duration such as 500ms, 30s, 5m, 1h or 7d, got {0:?}")]
    Syntax(String),
    #[error("expected a duration from {} to {}, got {text:?}", format(*.min), format(*.max))]
    Range { text: String, min: Duration, max: Duration },
}

/// Parses a duration.
///
/// # Errors
/// When the number or the unit is missing or invalid, or the result overflows.
pub fn parse(text: &str) -> Result<Duration, ParseError> {
    let read = || {
        let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
        let (_, unit_ms) = UNITS.into_iter().find(|(name, _)| *name == unit)?;
        let ms = u128::from(number.parse::<u64>().ok()?) * unit_ms;
        let seconds = Duration::from_secs(u64::try_from(ms / 1000).ok()?);
        Some(seconds + Duration::from_millis((ms % 1000) as u64))
    };
    read().ok_or_else(|| ParseError::Syntax(text.to_owned()))
}

/// Parses the value of a setting that has limits.
///
/// # Errors
/// As [`parse`], or when the duration is outside `range`.
pub fn parse_in(text: &str, range: RangeInclusive<Duration>) -> Result<Duration, ParseError> {
    let (duration, (min, max)) = (parse(text)?, range.into_inner());
    if (min..=max).contains(&duration) {
        return Ok(duration);
    }
    Err(ParseError::Range { text: text.to_owned(), min, max })
}

/// Parses an argument of `ctl`: at most a year, and in seconds if it has no unit.
///
/// # Errors
/// As [`parse_in`].
pub fn parse_argument(text: &str) -> Result<Duration, ParseError> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    parse_in(&format!("{text}{}", if is_number { "s" } else { "" }), Duration::ZERO..=YEAR)
}

/// Formats whole milliseconds in the longest unit that divides them.
pub fn format(duration: Duration) -> String {
    let ms = duration.as_millis();
    match UNITS.into_iter().find(|(_, unit_ms)| ms.is_multiple_of(*unit_ms)) {
        Some((unit, unit_ms)) if ms > 0 => format!("{}{unit}", ms / unit_ms),
        _ => "0s".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_duration_is_a_whole_number_and_a_unit() {
        for text in ["3600000ms", "3600s", "60m", "60min", "1h", "001h"] {
            assert_eq!(parse(text), Ok(HOUR), "{text}");
        }
        let overflowing = ["99999999999999999999s", "9999999999999999999h"];
        let malformed =
            ["", "5", "s", "1w", "1H", "-1s", "+1s", "1.5s", "1 s", " 1s", "1h1m", "1ü"];
        for text in malformed.into_iter().chain(overflowing) {
            assert_eq!(parse(text), Err(ParseError::Syntax(text.to_owned())));
        }
    }

    #[test]
    fn an_error_names_the_limits() {
        let error = parse_in("61m", Duration::ZERO..=HOUR).unwrap_err();
        assert_eq!(error.to_string(), r#"expected a duration from 0s to 1h, got "61m""#);
    }

    #[test]
    fn an_argument_defaults_to_seconds_and_is_at_most_a_year() {
        assert_eq!(parse_argument("90"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_argument("366d"), Ok(YEAR));
        for text in ["", "m", "367d", "99999999999999999999"] {
            assert!(parse_argument(text).is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn every_unit_multiplies_exactly_or_overflows(
            number in prop_oneof![0..100_000_u64, any::<u64>()],
            (unit, seconds) in prop::sample::select(
                &[("s", 1), ("m", 60), ("min", 60), ("h", 3600), ("d", 86_400)][..]
            ),
        ) {
            let expected = number.checked_mul(seconds).map(Duration::from_secs);
            let (text, in_ms) = (format!("{number}{unit}"), format!("{number}ms"));
            prop_assert_eq!(parse(&text).ok(), expected);
            prop_assert_eq!(parse_argument(&text).ok(), expected.filter(|it| *it <= YEAR));
            prop_assert_eq!(parse(&in_ms), Ok(Duration::from_millis(number)));
        }

        #[test]
        fn what_is_accepted_can_be_formatted_and_parsed_again(text in "[0-9]{0,21}[dhimns ü.-]{0,3}") {
            if let Ok(duration) = parse(&text) {
                prop_assert_eq!(parse(&format(duration)), Ok(duration));
            }
        }
    }
}
