//! HTTP dates (RFC 9110, 5.6.7), in all three forms and in any case (RFC 9111, 4.2).

const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
/// Two-digit years below this one are in the 21st century.
const CENTURY_PIVOT: u64 = 77;

/// Parses a date into milliseconds since 1970; earlier dates are zero. The weekday is not checked.
pub fn date_ms(value: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(value).ok()?.trim().to_ascii_lowercase();
    let (year, month, day, time) = match text.split(' ').collect::<Vec<_>>()[..] {
        [weekday, day, month, year, time, "gmt"] if is_weekday(weekday.strip_suffix(',')?) => {
            (number(year, 4)?, month, number(day, 2)?, time)
        }
        [weekday, date, time, "gmt"] if is_weekday(weekday.strip_suffix("day,")?.get(..3)?) => {
            let (day, rest) = date.split_once('-')?;
            let (month, year) = rest.split_once('-')?;
            let year = number(year, 2)?;
            let century = if year < CENTURY_PIVOT { 2000 } else { 1900 };
            (century + year, month, number(day, 2)?, time)
        }
        [weekday, month, "", day, time, year] if is_weekday(weekday) => {
            (number(year, 4)?, month, number(day, 1)?, time)
        }
        [weekday, month, day, time, year] if is_weekday(weekday) => {
            (number(year, 4)?, month, number(day, 2)?, time)
        }
        _ => return None,
    };
    let month = MONTHS.iter().position(|name| *name == month)?;
    let (days, seconds) = (days_since_1970(year, month, day)?, seconds_of_day(time)?);
    Some(if year < 1970 { 0 } else { (days * 86_400 + seconds) * 1000 })
}

fn is_weekday(name: &str) -> bool {
    ["mon", "tue", "wed", "thu", "fri", "sat", "sun"].contains(&name)
}

fn number(text: &str, digits: usize) -> Option<u64> {
    let is_valid = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_valid)
}

fn seconds_of_day(time: &str) -> Option<u64> {
    let (hour, rest) = time.split_once(':')?;
    let (minute, second) = rest.split_once(':')?;
    let (hour, minute, second) = (number(hour, 2)?, number(minute, 2)?, number(second, 2)?);
    (hour < 24 && minute < 60 && second <= 60).then_some(hour * 3600 + minute * 60 + second)
}

/// `month` counts from zero. Returns `None` for a day that the month does not have.
fn days_since_1970(year: u64, month: usize, day: u64) -> Option<u64> {
    let leap_years = |through: u64| through / 4 - through / 100 + through / 400;
    let before = year.checked_sub(1)?;
    let february = 28 + leap_years(year) - leap_years(before);
    let lengths = [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    if !(1..=lengths[month]).contains(&day) {
        return None;
    }
    let leap_days = leap_years(before).saturating_sub(leap_years(1969));
    let in_year = lengths[..month].iter().sum::<u64>() + day - 1;
    Some(year.saturating_sub(1970) * 365 + leap_days + in_year)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn dates_are_read_in_every_form_and_case() {
        for date in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
            "SUN, 06 NOV 1994 08:49:37 gmt",
            "Thu, 06 Nov 1994 08:49:37 GMT",
        ] {
            assert_eq!(date_ms(date.as_bytes()), Some(784_111_777_000), "{date}");
        }
        let later = date_ms(b"Thu, 18 Aug 2050 02:01:18 GMT");
        assert_eq!(date_ms(b"Thursday, 18-Aug-50 02:01:18 GMT"), later);
        assert_eq!(date_ms(b"Thu Aug 18 02:01:18 2050"), later);
        assert_eq!(date_ms(b"Mon, 01 Jan 1900 10:00:00 GMT"), Some(0));
    }

    #[test]
    fn other_forms_are_invalid() {
        for date in [
            "0",
            "Thu, 18 Aug 2050 02:01:18 UTC",
            "Thu, 18 Aug 50 02:01:18 GMT",
            "Thu 18 Aug 2050 02:01:18 GMT",
            "Thu, 18-Aug-2050 02:01:18 GMT",
            "Thu, 18 Aug 2050 2:01:18 GMT",
            "Thu, 30 Feb 2050 02:01:18 GMT",
            "Thu, 18 Aug 0000 02:01:18 GMT",
        ] {
            assert_eq!(date_ms(date.as_bytes()), None, "{date}");
        }
    }

    #[test]
    fn the_calendar_agrees_with_httpdate() {
        for seconds in (0..20_000_000_000).step_by(1_999_993) {
            let text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds));
            assert_eq!(date_ms(text.as_bytes()), Some(seconds * 1000), "{text}");
        }
    }
}
