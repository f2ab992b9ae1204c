//! A session's settings: what SET, SHOW and RESET know.
//!
//! Which there are is known by `rung_sql::settings`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rung_sql::settings::{Form, SETTINGS, Setting, find};
use rung_sql::{Isolation, SqlError, SqlState, TimeZone};

/// Settings of a session's own making (`myapp.user_id`), at most so many.
const MAX_CUSTOM: usize = 256;
/// Bytes of a value.
const MAX_VALUE: usize = 64 * 1024;

/// How fresh what is read must be, as `SET rung.read` says it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Freshness {
    /// Whatever this copy has.
    Any,
    /// No older than that.
    Bounded(Duration),
    /// All that the app has written, and read before.
    Session,
    /// `Current`, or `Session` while no primary responds.
    PreferCurrent,
    /// Like `Linearizable`, but the primary may rely on its read lease.
    Current,
    /// All that was acknowledged to anybody.
    Linearizable,
}

impl Freshness {
    /// The level of a session with these settings.
    pub(crate) fn of(settings: &BTreeMap<String, String>) -> Freshness {
        settings.get("rung.read").and_then(|it| Self::parse(it)).unwrap_or(Self::Current)
    }

    fn parse(text: &str) -> Option<Freshness> {
        // Every read parses the level, which is usually in lowercase already.
        let mut text = Cow::from(text.trim());
        if text.bytes().any(|byte| byte.is_ascii_uppercase()) {
            text.to_mut().make_ascii_lowercase();
        }
        match &*text {
            "any" => Some(Freshness::Any),
            "session" => Some(Freshness::Session),
            "prefer-current" => Some(Freshness::PreferCurrent),
            "current" => Some(Freshness::Current),
            "linearizable" => Some(Freshness::Linearizable),
            _ => {
                let age = text.strip_prefix("bounded")?;
                let age = milliseconds(age)?;
                (age > 0).then_some(Freshness::Bounded(Duration::from_millis(age)))
            }
        }
    }
}

/// The values that differ from the defaults. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// By lower-case name.
    values: Arc<BTreeMap<String, String>>,
    /// What RESET goes back to: what the connection began with.
    initial: Arc<BTreeMap<String, String>>,
}

impl Settings {
    /// With what only the server says: the user's name, and so on.
    pub fn new(user: &str, is_operator: bool) -> Self {
        let mut values = BTreeMap::new();
        values.insert("session_authorization".to_owned(), user.to_owned());
        if is_operator {
            values.insert("is_superuser".to_owned(), "on".to_owned());
        }
        let values = Arc::new(values);
        Self { values: values.clone(), initial: values }
    }

    /// From now on RESET goes back to the values of this moment.
    pub fn keep_as_initial(&mut self) {
        self.initial = self.values.clone();
    }

    /// Says what the server is; not for clients.
    pub fn set_fixed(&mut self, name: &str, value: &str) {
        Arc::make_mut(&mut self.values).insert(name.to_ascii_lowercase(), value.to_owned());
    }

    /// The values that differ from the defaults, by lower-case name.
    pub fn values(&self) -> Arc<BTreeMap<String, String>> {
        self.values.clone()
    }

    /// The value of a setting that is known to exist.
    pub fn value(&self, name: &str) -> &str {
        let lower = name.to_ascii_lowercase();
        match self.values.get(&lower) {
            Some(value) => value,
            None => find(name).map_or("", |known| known.default),
        }
    }

    /// A setting as its owner wrote its name, with its value.
    ///
    /// # Errors
    /// 42704 when there is none of that name.
    pub fn show(&self, name: &str) -> Result<(String, String), SqlError> {
        let lower = name.to_ascii_lowercase();
        let lower = alias(&lower);
        if let Some(known) = find(lower) {
            return Ok((known.name.to_owned(), self.value(lower).to_owned()));
        }
        match self.values.get(lower) {
            Some(value) => Ok((lower.to_owned(), value.clone())),
            None => Err(unknown(name)),
        }
    }

    /// All settings with their values.
    pub fn all(&self) -> Vec<(String, String)> {
        let custom = self.values.iter().filter(|(name, _)| find(name).is_none());
        let custom = custom.map(|(name, value)| (name.clone(), value.clone()));
        let known =
            SETTINGS.iter().map(|known| (known.name.to_owned(), self.value(known.name).into()));
        known.chain(custom).collect()
    }

    /// Those that clients are told at the start.
    pub fn reported(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let reported = SETTINGS.iter().filter(|known| known.reported);
        reported.map(|known| (known.name, self.value(known.name)))
    }

    /// Those that clients are told, since they differ from what was.
    pub fn reported_since<'a>(
        &'a self,
        before: &Settings,
    ) -> impl Iterator<Item = (&'static str, &'a str)> {
        self.reported().filter(move |(name, value)| before.value(name) != *value)
    }

    /// Changes a setting; no value means the value at the start of the connection.
    ///
    /// # Errors
    /// 42704 for an unknown name, 22023 for a value that it cannot have, 55P02 for
    /// one that cannot be changed.
    pub fn set(&mut self, name: &str, value: Option<&str>) -> Result<(), SqlError> {
        let lower = name.to_ascii_lowercase();
        let lower = alias(&lower);
        let Some(value) = value else {
            return self.reset(lower);
        };
        if value.len() > MAX_VALUE || value.contains('\0') {
            return Err(invalid(name, value));
        }
        let value = match find(lower) {
            Some(known) => normal_form(known, value, self.value(known.name))?,
            None if is_custom(lower) => {
                let custom = self.values.keys().filter(|name| find(name).is_none()).count();
                if custom >= MAX_CUSTOM && !self.values.contains_key(lower) {
                    return Err(SqlError::new(
                        SqlState::LIMIT_EXCEEDED,
                        format!("a session can have at most {MAX_CUSTOM} custom settings"),
                    ));
                }
                value.to_owned()
            }
            None => return Err(unknown(name)),
        };
        Arc::make_mut(&mut self.values).insert(lower.to_owned(), value);
        Ok(())
    }

    fn reset(&mut self, lower: &str) -> Result<(), SqlError> {
        match find(lower) {
            Some(known) if known.form == Form::Fixed => return Err(cannot_change(known.name)),
            None if !is_custom(lower) => return Err(unknown(lower)),
            _ => {}
        }
        match self.initial.get(lower) {
            Some(value) => {
                let value = value.clone();
                Arc::make_mut(&mut self.values).insert(lower.to_owned(), value);
            }
            None => {
                Arc::make_mut(&mut self.values).remove(lower);
            }
        }
        Ok(())
    }

    /// Everything as at the start of the connection.
    pub fn reset_all(&mut self) {
        self.values = self.initial.clone();
    }

    pub fn flag(&self, name: &str) -> bool {
        self.value(name) == "on"
    }

    /// A time limit; `None` when there is none.
    pub fn limit(&self, name: &str) -> Option<Duration> {
        // Most sessions never set one.
        if !self.values.contains_key(name) {
            return None;
        }
        let limit = milliseconds(self.value(name)).unwrap_or(0);
        (limit > 0).then(|| Duration::from_millis(limit))
    }

    pub fn freshness(&self) -> Freshness {
        Freshness::of(&self.values)
    }

    pub fn isolation(&self, name: &str) -> Isolation {
        match self.value(name) {
            "serializable" => Isolation::Serializable,
            "repeatable read" => Isolation::RepeatableRead,
            "read uncommitted" => Isolation::ReadUncommitted,
            _ => Isolation::ReadCommitted,
        }
    }

    pub fn time_zone(&self) -> TimeZone {
        if !self.values.contains_key("timezone") {
            return TimeZone::utc();
        }
        TimeZone::parse(self.value("TimeZone")).unwrap_or_default()
    }
}

/// The words of an isolation level.
pub fn isolation_name(isolation: Isolation) -> &'static str {
    match isolation {
        Isolation::ReadUncommitted => "read uncommitted",
        Isolation::ReadCommitted => "read committed",
        Isolation::RepeatableRead => "repeatable read",
        Isolation::Serializable => "serializable",
    }
}

/// Other names of settings that SQL knows.
fn alias(lower: &str) -> &str {
    match lower {
        "time zone" => "timezone",
        "names" => "client_encoding",
        "schema" => "search_path",
        "transaction isolation level" => "transaction_isolation",
        other => other,
    }
}

/// Names with a dot belong to whoever uses them.
fn is_custom(name: &str) -> bool {
    let Some((class, rest)) = name.split_once('.') else {
        return false;
    };
    let is_word = |word: &str| {
        !word.is_empty()
            && word.len() <= 63
            && word.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'.')
    };
    class != "rung" && is_word(class) && is_word(rest)
}

fn normal_form(known: &Setting, value: &str, current: &str) -> Result<String, SqlError> {
    let refuse = || invalid(known.name, value);
    match known.form {
        Form::Fixed => Err(cannot_change(known.name)),
        Form::Bool => Ok(if boolean(value).ok_or_else(refuse)? { "on" } else { "off" }.to_owned()),
        Form::Number => {
            let number = value.trim().trim_end_matches(|c: char| c.is_ascii_alphabetic());
            number.trim().parse::<f64>().map_err(|_| refuse())?;
            Ok(value.trim().to_owned())
        }
        Form::Milliseconds => Ok(shown_milliseconds(milliseconds(value).ok_or_else(refuse)?)),
        Form::Text => Ok(value.to_owned()),
        Form::OneOf(words) => {
            let word = words.iter().find(|word| word.eq_ignore_ascii_case(value.trim()));
            let word = *word.ok_or_else(refuse)?;
            Ok(if known.name == "standard_conforming_strings" { "on" } else { word }.to_owned())
        }
        Form::TimeZone => Ok(TimeZone::parse(value)?.name().to_owned()),
        Form::Encoding => encoding(value)
            .map(str::to_owned)
            .ok_or_else(|| refuse().hint("the only encoding is UTF8: set PGCLIENTENCODING=UTF8")),
        Form::DateStyle => date_style(value, current).ok_or_else(|| {
            refuse().hint("the output format must be ISO; the input order can be MDY, DMY or YMD")
        }),
        Form::ReadLevel => {
            Freshness::parse(value).ok_or_else(|| {
                refuse().hint(
                    "specify 'any', 'bounded 200ms', 'session', 'prefer-current', 'current' or \
                     'linearizable'",
                )
            })?;
            Ok(value.trim().to_ascii_lowercase())
        }
    }
}

/// Clients that know of no encoding say `SQL_ASCII`: bytes pass as they are.
fn encoding(value: &str) -> Option<&'static str> {
    let word = value.trim().trim_matches('\'').replace(['-', '_'], "").to_ascii_lowercase();
    match word.as_str() {
        "utf8" | "unicode" => Some("UTF8"),
        "sqlascii" => Some("SQL_ASCII"),
        _ => None,
    }
}

/// A style and an order of the fields; what is not named stays.
fn date_style(value: &str, current: &str) -> Option<String> {
    let mut order = current.rsplit(' ').next()?.to_owned();
    for word in value.split(',') {
        match word.trim().to_ascii_lowercase().as_str() {
            "iso" => {}
            "ymd" => "YMD".clone_into(&mut order),
            "dmy" | "euro" | "european" => "DMY".clone_into(&mut order),
            "mdy" | "us" | "noneuro" | "noneuropean" => "MDY".clone_into(&mut order),
            _ => return None,
        }
    }
    Some(format!("ISO, {order}"))
}

fn boolean(value: &str) -> Option<bool> {
    match value.trim().to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" | "t" | "y" => Some(true),
        "off" | "false" | "no" | "0" | "f" | "n" => Some(false),
        _ => None,
    }
}

/// A length of time, in milliseconds where it has no unit.
pub(crate) fn milliseconds(text: &str) -> Option<u64> {
    let text = text.trim();
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: f64 = digits.trim().parse().ok()?;
    let factor = match &text[digits.len()..] {
        "" | "ms" => 1.0,
        "us" => 0.001,
        "s" => 1000.0,
        "min" => 60_000.0,
        "h" => 3_600_000.0,
        "d" => 86_400_000.0,
        _ => return None,
    };
    let number = number * factor;
    (0.0..=2_147_483_647.0).contains(&number).then_some(number.round() as u64)
}

/// In the largest unit that it is a multiple of, as PostgreSQL shows it.
fn shown_milliseconds(value: u64) -> String {
    for (unit, factor) in [("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1000)] {
        if value > 0 && value.is_multiple_of(factor) {
            return format!("{}{unit}", value / factor);
        }
    }
    if value == 0 { "0".to_owned() } else { format!("{value}ms") }
}

fn unknown(name: &str) -> SqlError {
    SqlError::new(
        SqlState::UNDEFINED_OBJECT,
        format!("unrecognized configuration parameter \"{name}\""),
    )
}

fn invalid(name: &str, value: &str) -> SqlError {
    let value: String = value.chars().take(100).collect();
    SqlError::new(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("invalid value for parameter \"{name}\": \"{value}\""),
    )
}

fn cannot_change(name: &str) -> SqlError {
    SqlError::new(
        SqlState::CANNOT_CHANGE_PARAMETER,
        format!("parameter \"{name}\" cannot be changed"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_no_case_and_values_a_normal_form() {
        let mut settings = Settings::new("app", false);
        settings.set("Statement_Timeout", Some("2s")).unwrap();
        assert_eq!(settings.limit("statement_timeout"), Some(Duration::from_secs(2)));
        assert_eq!(settings.show("STATEMENT_TIMEOUT").unwrap().1, "2s");
        settings.set("timezone", Some("UTC")).unwrap();
        assert_eq!(settings.show("timezone").unwrap(), ("TimeZone".into(), "UTC".into()));
        settings.set("rung.read", Some("bounded 200ms")).unwrap();
        assert_eq!(settings.freshness(), Freshness::Bounded(Duration::from_millis(200)));
    }

    #[test]
    fn what_is_not_known_or_not_allowed_is_refused() {
        let mut settings = Settings::new("app", false);
        let state = |result: Result<(), SqlError>| result.unwrap_err().state.0;
        assert_eq!(state(settings.set("no_such", Some("1"))), "42704");
        assert_eq!(state(settings.set("server_version", Some("1"))), "55P02");
        assert_eq!(state(settings.set("client_encoding", Some("LATIN1"))), "22023");
        assert_eq!(state(settings.set("rung.read", Some("yesterday"))), "22023");
        assert_eq!(state(settings.set("datestyle", Some("German"))), "22023");
        assert_eq!(state(settings.set("intervalstyle", Some("sql_standard"))), "22023");
        assert_eq!(state(settings.set("rung.unknown", Some("x"))), "42704");
        assert_eq!(state(settings.set("statement_timeout", Some("soon"))), "22023");
        settings.set("my.own", Some("x")).unwrap();
        assert_eq!(settings.show("my.own").unwrap().1, "x");
    }

    #[test]
    fn what_clients_say_when_they_connect_is_taken_as_it_is_meant() {
        let mut settings = Settings::new("app", false);
        for (name, value, shown) in [
            ("client_encoding", "SQL_ASCII", "SQL_ASCII"),
            ("client_encoding", "utf-8", "UTF8"),
            ("client_encoding", "UNICODE", "UTF8"),
            ("DateStyle", "ISO", "ISO, MDY"),
            ("DateStyle", "iso, dmy", "ISO, DMY"),
            ("DateStyle", "ISO", "ISO, DMY"),
            ("DateStyle", "YMD", "ISO, YMD"),
            ("intervalstyle", "iso_8601", "iso_8601"),
            ("bytea_output", "escape", "escape"),
            ("timezone", "2", "<+02>-02"),
            ("timezone", "+02:00", "+02:00"),
            ("plan_cache_mode", "force_custom_plan", "force_custom_plan"),
        ] {
            settings.set(name, Some(value)).unwrap();
            assert_eq!(settings.show(name).unwrap().1, shown, "{name} = {value}");
        }
        assert_eq!(settings.time_zone().offset_at(0), -7200);
    }

    #[test]
    fn reset_goes_back_to_what_the_connection_began_with() {
        let mut settings = Settings::new("app", false);
        settings.set("application_name", Some("psql")).unwrap();
        settings.keep_as_initial();
        let before = settings.clone();
        settings.set("application_name", Some("other")).unwrap();
        let changed: Vec<_> = settings.reported_since(&before).collect();
        assert_eq!(changed, [("application_name", "other")]);
        settings.set("application_name", None).unwrap();
        assert_eq!(settings, before);
    }

    #[test]
    fn show_all_is_in_order_and_names_are_unique() {
        let mut names: Vec<_> = SETTINGS.iter().map(|k| k.name.to_ascii_lowercase()).collect();
        let given = names.clone();
        names.sort();
        names.dedup();
        assert_eq!(names, given);
    }
}
