//! The `Date` of responses, written once a second on each thread.

use std::cell::Cell;
use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A date as HTTP has it (RFC 9110, 5.6.7): always 29 bytes.
pub(crate) type HttpDate = [u8; 29];

thread_local! {
    /// The last second that was asked for, and how it is written.
    static LAST: Cell<(u64, HttpDate)> = const { Cell::new((u64::MAX, [b' '; 29])) };
}

/// The time of now.
pub(crate) fn http_date() -> HttpDate {
    let second = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let (last, text) = LAST.get();
    if last == second {
        return text;
    }
    let text = written(second);
    LAST.set((second, text));
    text
}

fn written(second: u64) -> HttpDate {
    let mut text = [b' '; 29];
    let date = httpdate::HttpDate::from(UNIX_EPOCH + Duration::from_secs(second));
    // Fails only behind the year 9999, where it needs more than 29 bytes.
    let _ = write!(&mut text[..], "{date}");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_written_as_http_has_them() {
        assert_eq!(&written(784_111_777), b"Sun, 06 Nov 1994 08:49:37 GMT");
        let now = std::str::from_utf8(&http_date()).unwrap().to_owned();
        let read = httpdate::parse_http_date(&now).unwrap();
        assert!(SystemTime::now().duration_since(read).unwrap() < Duration::from_secs(60));
    }
}
