//! Numbers as people read them.

/// "1 job", "12 jobs".
pub fn count(number: u64, what: &str) -> String {
    if number == 1 { format!("1 {what}") } else { format!("{number} {what}s") }
}

/// "0.25 cores".
pub fn cores(millicpus: f64) -> String {
    format!("{:.2} cores", millicpus / 1000.0)
}

/// "40 ms", "2.5 s", "12 s", "5 min".
pub fn duration(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..10_000 if ms % 1_000 >= 100 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        1_000..120_000 => format!("{} s", ms / 1_000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        _ => format!("{} h", ms / 3_600_000),
    }
}

/// How often something happens: "0.2 a second", "40 a second", "3 an hour".
pub fn rate(a_second: f64) -> String {
    match a_second {
        rate if rate >= 10.0 => format!("{rate:.0} a second"),
        rate if rate >= 0.1 => format!("{rate:.1} a second"),
        rate if rate * 60.0 >= 0.1 => format!("{:.1} a minute", rate * 60.0),
        rate => format!("{:.1} an hour", rate * 3_600.0),
    }
}

/// A time in the form that `--at` accepts.
pub fn utc(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| format!("{ms} ms"), |time| format!("{time:.3}"))
}
