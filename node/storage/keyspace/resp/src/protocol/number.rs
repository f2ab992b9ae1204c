//! Numbers as clients write and read them.

/// A whole number, written as Redis would write it: no spaces, no plus, no zeros in front.
#[inline]
pub fn integer(text: &[u8]) -> Option<i64> {
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [] => return None,
        [b'0'] => return (!is_negative).then_some(0),
        [b'0', ..] => return None,
        _ => {}
    }
    let mut value = 0_i64;
    for digit in digits {
        let digit = i64::from(digit.checked_sub(b'0').filter(|digit| *digit < 10)?);
        let times_ten = value.checked_mul(10)?;
        value = if is_negative {
            times_ten.checked_sub(digit)?
        } else {
            times_ten.checked_add(digit)?
        };
    }
    Some(value)
}

/// A number with a fraction, or an infinite one.
pub fn float(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let value: f64 = text.parse().ok()?;
    // Too large a number is none.
    let is_honest =
        value.is_finite() || text.trim_start_matches(['+', '-']).starts_with(['i', 'I']);
    (is_honest && !value.is_nan()).then_some(value)
}

/// The shortest text that is read as the same number.
pub fn write_float(value: f64, out: &mut Vec<u8>) {
    use std::io::Write;
    if value.is_infinite() {
        out.extend_from_slice(if value > 0.0 { b"inf" } else { b"-inf" });
    } else if value == 0.0 {
        out.extend_from_slice(if value.is_sign_negative() { b"-0" } else { b"0" });
    } else if (1e-5..1e17).contains(&value.abs()) {
        let _ = write!(out, "{value}");
    } else {
        let text = format!("{value:e}");
        let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |it| ('-', it));
        let _ = write!(out, "{digits}e{sign}{exponent:0>2}");
    }
}

/// Digits behind the point that sums keep, as in Redis.
const PLACES: usize = 17;
const ONE: i128 = 10_i128.pow(PLACES as u32);

/// The sum of two numbers, written without an exponent. Ordinary ones are added as they are
/// written, so that 0.1 and 0.2 are 0.3.
pub fn sum_of_floats(left: &[u8], right: &[u8]) -> Option<String> {
    if let (Some(left), Some(right)) = (decimal(left), decimal(right)) {
        let sum = left.checked_add(right)?;
        let sign = if sum < 0 { "-" } else { "" };
        let (whole, rest) = ((sum / ONE).abs(), (sum % ONE).abs());
        return Some(trimmed(format!("{sign}{whole}.{rest:0PLACES$}")));
    }
    let sum = float(left)? + float(right)?;
    sum.is_finite().then(|| trimmed(format!("{sum:.PLACES$}")))
}

fn trimmed(text: String) -> String {
    let text = text.trim_end_matches('0').trim_end_matches('.');
    if text == "-0" { "0".to_owned() } else { text.to_owned() }
}

/// A number in units of the last place that is kept, if it has no more places.
fn decimal(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?;
    let (number, exponent) = match text.split_once(['e', 'E']) {
        Some((number, exponent)) => (number, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (is_negative, digits) = match number.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, number.strip_prefix('+').unwrap_or(number)),
    };
    let (whole, places) = digits.split_once('.').unwrap_or((digits, ""));
    let digits = format!("{whole}{places}");
    if digits.is_empty() || digits.len() > 37 || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    let zeros = (PLACES as i32 + exponent.clamp(-99, 99)).checked_sub(places.len() as i32)?;
    let unit = 10_i128.checked_pow(u32::try_from(zeros).ok()?)?;
    let value = digits.parse::<i128>().ok()?.checked_mul(unit)?;
    Some(if is_negative { -value } else { value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_as_redis_writes_them_are_whole_numbers() {
        for (text, value) in [
            ("0", Some(0)),
            ("-12", Some(-12)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("", None),
            ("-", None),
            ("-0", None),
            ("+1", None),
            ("01", None),
            (" 1", None),
            ("1x", None),
        ] {
            assert_eq!(integer(text.as_bytes()), value, "{text:?}");
        }
    }

    #[test]
    fn floats_are_written_as_short_as_they_can_be() {
        for (value, text) in [
            (1.0, "1"),
            (1.1, "1.1"),
            (-0.5, "-0.5"),
            (3e20, "3e+20"),
            (1.5e-7, "1.5e-07"),
            (f64::NEG_INFINITY, "-inf"),
            (123_456_789_012.0, "123456789012"),
        ] {
            let mut out = Vec::new();
            write_float(value, &mut out);
            assert_eq!(out, text.as_bytes());
            assert_eq!(float(text.as_bytes()), Some(value));
        }
        assert_eq!(float(b"1e999"), None);
        assert_eq!(float(b"nan"), None);
    }

    #[test]
    fn sums_are_those_that_people_expect() {
        for (left, right, sum) in [
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("-0.5", "0.5", "0"),
            ("-0.75", "0.5", "-0.25"),
            ("3", "-5", "-2"),
        ] {
            let found = sum_of_floats(left.as_bytes(), right.as_bytes());
            assert_eq!(found.as_deref(), Some(sum), "{left} + {right}");
        }
    }
}
