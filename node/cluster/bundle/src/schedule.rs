//! Cron expressions in a time zone.

use std::cmp::Ordering;

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{CivilDateTime, Cron, CronDateTime, CronError, Resolution, Weekday};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, civil};

const MAX_BYTES: usize = 256;

#[derive(Debug, thiserror::Error)]
pub enum ScheduleError {
    #[error(
        "{text:?} is not a cron schedule ({why}); write five fields (minute, hour, day of month, \
         month, day of week), such as \"*/5 * * * *\""
    )]
    Syntax { text: String, why: String },
    #[error("the schedule {0:?} is never due")]
    Never(String),
    #[error("unknown time zone {0:?}; use a name such as \"Europe/Berlin\" or \"UTC\"")]
    TimeZone(String),
}

/// The times at which a cron job is due.
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
}

/// Looks up an IANA name in the database that is compiled in, so that all nodes agree.
///
/// # Errors
/// When there is no such zone.
pub fn time_zone(name: &str) -> Result<TimeZone, ScheduleError> {
    TimeZone::get(name).map_err(|_| ScheduleError::TimeZone(name.chars().take(80).collect()))
}

impl Schedule {
    /// # Errors
    /// When the expression or the zone is invalid, or no date matches.
    pub fn new(expression: &str, zone: &str) -> Result<Self, ScheduleError> {
        let text = || expression.chars().take(80).collect();
        let syntax = |why: String| ScheduleError::Syntax { text: text(), why };
        if expression.len() > MAX_BYTES {
            return Err(syntax(format!("it is longer than {MAX_BYTES} bytes")));
        }
        // In Vixie cron a day must match both day fields if either begins with `*`, as `*/2` does.
        let mut day_fields = expression.split_whitespace().skip(2).step_by(2);
        let parser = CronParser::builder()
            .dom_and_dow(day_fields.any(|field| field.starts_with('*')))
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();
        let cron = parser.parse(expression).map_err(|error| syntax(error.to_string()))?;
        let schedule = Self { cron, zone: time_zone(zone)? };
        schedule.next_after(0).map(|_| schedule).ok_or_else(|| ScheduleError::Never(text()))
    }

    /// The first due time after `after_ms`, in milliseconds since 1970.
    pub fn next_after(&self, after_ms: u64) -> Option<u64> {
        let start = LocalTime::at(i64::try_from(after_ms / 1000).ok()?, &self.zone)?;
        let next = self.cron.find_next_occurrence(&start, false).ok()?;
        u64::try_from(next.instant.as_millisecond()).ok()
    }
}

/// An instant and its wall clock time, for `croner`. Its own adapter needs another major
/// version of `jiff`.
#[derive(Clone)]
struct LocalTime<'a> {
    instant: Timestamp,
    wall: CivilDateTime,
    weekday: Weekday,
    zone: &'a TimeZone,
}

impl<'a> LocalTime<'a> {
    fn at(second: i64, zone: &'a TimeZone) -> Option<Self> {
        let instant = Timestamp::from_second(second).ok()?;
        let local = zone.to_datetime(instant);
        let fields = [local.month(), local.day(), local.hour(), local.minute(), local.second()];
        let [month, day, hour, minute, second] = fields.map(|it| u32::from(it.unsigned_abs()));
        let year = local.year().into();
        let wall = CivilDateTime::from_ymd_hms_opt(year, month, day, hour, minute, second)?;
        let weekday = local.weekday().to_sunday_zero_offset().unsigned_abs().into();
        Some(Self { instant, wall, weekday: Weekday::from_days_from_sunday(weekday), zone })
    }

    fn resolve(&self, wall: CivilDateTime) -> Option<Resolution<Self>> {
        let fields = [wall.month(), wall.day(), wall.hour(), wall.minute(), wall.second()];
        let [month, day, hour, minute, second] = fields.map(|it| i8::try_from(it).unwrap_or(-1));
        let year = i16::try_from(wall.year()).ok()?;
        let local = civil::DateTime::new(year, month, day, hour, minute, second, 0).ok()?;
        let with =
            |offset: Offset| Self::at(offset.to_timestamp(local).ok()?.as_second(), self.zone);
        Some(match self.zone.to_ambiguous_timestamp(local).offset() {
            AmbiguousOffset::Unambiguous { offset } => Resolution::Single(with(offset)?),
            AmbiguousOffset::Fold { before, after } => {
                Resolution::Ambiguous(with(before)?, with(after)?)
            }
            AmbiguousOffset::Gap { .. } => Resolution::Gap,
        })
    }
}

impl CronDateTime for LocalTime<'_> {
    fn to_civil(&self) -> CivilDateTime {
        self.wall
    }

    fn civil_weekday(&self) -> Weekday {
        self.weekday
    }

    fn resolve_civil(&self, wall: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        self.resolve(wall).ok_or(CronError::InvalidDate)
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        Self::at(self.instant.as_second().checked_add(seconds)?, self.zone)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.instant.cmp(&other.instant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next three due times, in UTC.
    fn due(expression: &str, zone: &str, after: &str) -> Vec<String> {
        let schedule = Schedule::new(expression, zone).unwrap();
        let after = after.parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs();
        let times = std::iter::successors(Some(after), |last| schedule.next_after(*last));
        let text = |ms| Timestamp::from_millisecond(ms as i64).unwrap().strftime("%m-%d %H:%M");
        times.skip(1).take(3).map(|ms| text(ms).to_string()).collect()
    }

    #[test]
    fn due_times_follow_the_zone() {
        let minutes = due("* * * * *", "UTC", "2026-01-01T00:00:00.999Z");
        assert_eq!(minutes, ["01-01 00:01", "01-01 00:02", "01-01 00:03"]);
        let mondays = due("0 9 * * mon", "Asia/Kolkata", "2026-01-01T00:00Z");
        assert_eq!(mondays, ["01-05 03:30", "01-12 03:30", "01-19 03:30"]);
    }

    #[test]
    fn the_day_fields_combine_as_in_vixie_cron() {
        for (expression, days) in [
            ("0 0 13 * fri", ["01-02", "01-09", "01-13"]),
            ("0 0 1-31/2 * mon", ["01-03", "01-05", "01-07"]),
            ("0 0 */2 * mon", ["01-05", "01-19", "02-09"]),
            ("0 0 1-7 * */7", ["01-04", "02-01", "03-01"]),
            ("0 0 */10 * */7", ["01-11", "02-01", "03-01"]),
            ("0 0 */10 * *", ["01-11", "01-21", "01-31"]),
        ] {
            let expected = days.map(|day| format!("{day} 00:00"));
            assert_eq!(due(expression, "UTC", "2026-01-01T00:00Z"), expected, "{expression}");
        }
    }

    #[test]
    fn a_daily_job_is_due_once_on_the_days_when_clocks_change() {
        let spring = due("30 2 * * *", "Europe/Berlin", "2026-03-28T00:00Z");
        assert_eq!(spring, ["03-28 01:30", "03-29 01:00", "03-30 00:30"]);
        let autumn = due("30 2 * * *", "Europe/Berlin", "2026-10-24T00:00Z");
        assert_eq!(autumn, ["10-24 00:30", "10-25 00:30", "10-26 01:30"]);
        let hourly = due("0 * * * *", "Europe/Berlin", "2026-10-24T23:30Z");
        assert_eq!(hourly, ["10-25 00:00", "10-25 01:00", "10-25 02:00"]);
    }
}
