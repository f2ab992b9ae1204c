//! The server settings that `ctl db set` can change, and their validation.
//!
//! This is an allow-list. Settings that control durability, replication, authentication, files
//! or loaded code are absent, because failover and isolation depend on them.

use std::collections::BTreeMap;

use rung_proto::{Code, Failure};

/// Values by setting name.
pub type Settings = BTreeMap<String, String>;

/// A setting that can be changed.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub name: &'static str,
    /// Whether a server reads it only at startup.
    pub needs_restart: bool,
    values: Values,
}

#[derive(Clone, Copy, Debug)]
enum Values {
    /// Both bounds are included; `special` is a value outside them, such as -1 for "no limit".
    Range {
        unit: Unit,
        min: &'static str,
        max: &'static str,
        special: Option<&'static str>,
    },
    OneOf(&'static [&'static str]),
}

#[derive(Clone, Copy, Debug)]
enum Unit {
    Integer,
    Real,
    Bytes,
    Time,
}

use Unit::{Bytes, Integer, Real, Time};

const BOOLEAN: Values = Values::OneOf(&["on", "off"]);

const fn range(unit: Unit, min: &'static str, max: &'static str) -> Values {
    Values::Range { unit, min, max, special: None }
}

const fn range_or(
    special: &'static str,
    unit: Unit,
    min: &'static str,
    max: &'static str,
) -> Values {
    Values::Range { unit, min, max, special: Some(special) }
}

const fn reload(name: &'static str, values: Values) -> Setting {
    Setting { name, needs_restart: false, values }
}

const fn restart(name: &'static str, values: Values) -> Setting {
    Setting { name, needs_restart: true, values }
}

/// Every setting that can be changed, sorted by name.
pub const ALLOWED: &[Setting] = &[
    reload("autovacuum_analyze_scale_factor", range(Real, "0", "100")),
    reload("autovacuum_analyze_threshold", range(Integer, "0", "2000000000")),
    restart("autovacuum_max_workers", range(Integer, "1", "64")),
    reload("autovacuum_naptime", range(Time, "1s", "1d")),
    reload("autovacuum_vacuum_cost_delay", range_or("0", Time, "1ms", "100ms")),
    reload("autovacuum_vacuum_cost_limit", range(Integer, "1", "10000")),
    reload("autovacuum_vacuum_insert_scale_factor", range(Real, "0", "100")),
    reload("autovacuum_vacuum_scale_factor", range(Real, "0", "100")),
    reload("autovacuum_vacuum_threshold", range(Integer, "0", "2000000000")),
    reload("autovacuum_work_mem", range_or("-1", Bytes, "1MB", "1TB")),
    reload("checkpoint_completion_target", range(Real, "0", "1")),
    reload("checkpoint_timeout", range(Time, "30s", "1d")),
    reload("deadlock_timeout", range(Time, "1ms", "1h")),
    reload("default_statistics_target", range(Integer, "1", "10000")),
    reload("effective_cache_size", range(Bytes, "1MB", "8TB")),
    reload("effective_io_concurrency", range(Integer, "0", "1000")),
    reload("hash_mem_multiplier", range(Real, "1", "1000")),
    reload("idle_in_transaction_session_timeout", range_or("0", Time, "1s", "7d")),
    reload("jit", BOOLEAN),
    reload("lock_timeout", range_or("0", Time, "100ms", "7d")),
    reload("log_autovacuum_min_duration", range_or("-1", Time, "1ms", "1d")),
    reload("log_lock_waits", BOOLEAN),
    reload("log_min_duration_statement", range_or("-1", Time, "1ms", "1d")),
    reload("log_temp_files", range_or("-1", Bytes, "1kB", "1TB")),
    reload("maintenance_work_mem", range(Bytes, "1MB", "1TB")),
    restart("max_connections", range(Integer, "20", "10000")),
    restart("max_locks_per_transaction", range(Integer, "64", "65536")),
    reload("max_parallel_maintenance_workers", range(Integer, "0", "1024")),
    reload("max_parallel_workers", range(Integer, "0", "1024")),
    reload("max_parallel_workers_per_gather", range(Integer, "0", "1024")),
    restart("max_pred_locks_per_transaction", range(Integer, "64", "65536")),
    reload("max_wal_size", range(Bytes, "128MB", "1TB")),
    restart("max_worker_processes", range(Integer, "1", "1024")),
    reload("min_wal_size", range(Bytes, "32MB", "1TB")),
    restart("pg_stat_statements.max", range(Integer, "100", "100000")),
    reload("pg_stat_statements.track", Values::OneOf(&["top", "all", "none"])),
    reload("random_page_cost", range(Real, "0", "10000")),
    reload("seq_page_cost", range(Real, "0", "10000")),
    restart("shared_buffers", range(Bytes, "16MB", "4TB")),
    reload("statement_timeout", range_or("0", Time, "1s", "7d")),
    reload("temp_buffers", range(Bytes, "1MB", "1TB")),
    reload("temp_file_limit", range_or("-1", Bytes, "1MB", "1TB")),
    restart("track_activity_query_size", range(Bytes, "1kB", "64kB")),
    reload("track_io_timing", BOOLEAN),
    restart("wal_buffers", range_or("-1", Bytes, "64kB", "1GB")),
    reload("wal_compression", BOOLEAN),
    reload("work_mem", range(Bytes, "64kB", "1TB")),
];

impl Unit {
    /// Parses a value into bytes, milliseconds or a plain number.
    fn parse(self, text: &str) -> Option<f64> {
        const KB: f64 = 1024.0;
        let suffixes: &[(&str, f64)] = match self {
            Integer | Real => &[("", 1.0)],
            Bytes => {
                &[("kB", KB), ("MB", KB * KB), ("GB", KB * KB * KB), ("TB", KB * KB * KB * KB)]
            }
            Time => &[("ms", 1.0), ("s", 1e3), ("min", 6e4), ("h", 3.6e6), ("d", 8.64e7)],
        };
        let is_digits =
            |it: &str| (1..=12).contains(&it.len()) && it.bytes().all(|b| b.is_ascii_digit());
        // PostgreSQL reads an integer with a leading zero as octal.
        let is_integer = |it: &str| is_digits(it) && (it == "0" || !it.starts_with('0'));
        suffixes.iter().find_map(|(suffix, factor)| {
            let number = text.strip_suffix(suffix)?;
            let is_valid = match (self, number.split_once('.')) {
                (Real, Some((whole, fraction))) => is_integer(whole) && is_digits(fraction),
                _ => is_integer(number),
            };
            Some(number.parse::<f64>().ok().filter(|_| is_valid)? * factor)
        })
    }
}

impl Setting {
    /// Describes the accepted values.
    pub fn accepts(&self) -> String {
        match self.values {
            Values::Range { min, max, special: None, .. } => format!("{min} to {max}"),
            Values::Range { min, max, special: Some(special), .. } => {
                format!("{min} to {max}, or {special}")
            }
            Values::OneOf(values) => values.join(", "),
        }
    }

    /// The bounds and the special values, all of which PostgreSQL must accept.
    pub fn extremes(&self) -> Vec<&'static str> {
        match self.values {
            Values::Range { min, max, special, .. } => {
                [min, max].into_iter().chain(special).collect()
            }
            Values::OneOf(values) => values.to_vec(),
        }
    }

    /// Validates a value.
    ///
    /// # Errors
    /// When the value is malformed or out of range.
    pub fn check(&self, value: &str) -> Result<(), Failure> {
        let is_valid = match self.values {
            Values::Range { unit, min, max, special } => {
                let number = unit.parse(value);
                special == Some(value) || (unit.parse(min)..=unit.parse(max)).contains(&number)
            }
            Values::OneOf(values) => values.contains(&value),
        };
        if is_valid {
            return Ok(());
        }
        let units = match self.values {
            Values::Range { unit: Bytes, .. } => "; use a whole number with kB, MB, GB or TB",
            Values::Range { unit: Time, .. } => "; use a whole number with ms, s, min, h or d",
            _ => "",
        };
        let shown: String = value.chars().take(40).collect();
        Err(Failure::new(Code::Usage, format!("invalid value {shown:?} for {}", self.name))
            .because(format!("it accepts {}{units}", self.accepts()))
            .next("correct the value; nothing was changed"))
    }
}

/// Looks up a setting. Names are case-insensitive, as in PostgreSQL.
///
/// # Errors
/// When the setting is not on the allow-list.
pub fn find(name: &str) -> Result<&'static Setting, Failure> {
    ALLOWED.iter().find(|setting| setting.name.eq_ignore_ascii_case(name)).ok_or_else(|| {
        let shown: String = name.chars().take(80).collect();
        Failure::new(Code::Usage, format!("the setting {shown:?} cannot be changed"))
            .because(
                "it is not on the allow-list; Rung manages durability, replication, \
                 authentication and file locations itself",
            )
            .next(
                "`ctl db settings DATABASE --all` lists the allowed settings; for a session \
                 default use ALTER DATABASE ... SET",
            )
    })
}

/// Whether going from one set of values to another restarts the servers.
pub fn needs_restart(old: &Settings, new: &Settings) -> bool {
    ALLOWED.iter().any(|it| it.needs_restart && old.get(it.name) != new.get(it.name))
}

/// Estimates the bytes of shared memory that a server allocates at startup.
pub fn shared_memory(settings: &Settings) -> u64 {
    const BYTES_PER_CONNECTION: f64 = 16_384.0;
    const BYTES_PER_LOCK: f64 = 400.0;
    let value = |name: &str, unit: Unit, default: f64| {
        settings.get(name).and_then(|value| unit.parse(value)).unwrap_or(default)
    };
    let locks = value("max_locks_per_transaction", Integer, 64.0)
        + value("max_pred_locks_per_transaction", Integer, 64.0);
    let per_connection = BYTES_PER_CONNECTION
        + value("track_activity_query_size", Bytes, 1024.0)
        + locks * BYTES_PER_LOCK;
    let buffers = value("shared_buffers", Bytes, 0.0) + value("wal_buffers", Bytes, 0.0);
    (buffers + value("max_connections", Integer, 200.0) * per_connection) as u64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_setting_accepts_its_own_bounds() {
        assert!(ALLOWED.is_sorted_by_key(|setting| setting.name));
        for setting in ALLOWED {
            for value in setting.extremes() {
                assert_eq!(setting.check(value), Ok(()));
            }
            assert!(setting.check("many").is_err(), "{}", setting.name);
        }
    }

    #[test]
    fn values_need_their_unit_and_stay_in_range() {
        let check = |name, value| find(name).and_then(|setting| setting.check(value));
        for (name, value) in [("Work_Mem", "64MB"), ("random_page_cost", "1.1"), ("jit", "off")] {
            assert_eq!(check(name, value), Ok(()));
        }
        for (name, value) in [
            ("shared_buffers", "4096"),
            ("shared_buffers", "1mb"),
            ("shared_buffers", "8MB"),
            ("max_connections", "0100"),
            ("max_connections", "100.5"),
            ("max_connections", "10001"),
            ("random_page_cost", "1e1"),
            ("work_mem", "4MB'\nfsync = 'off"),
            ("fsync", "off"),
            ("synchronous_commit", "off"),
            ("synchronous_standby_names", ""),
            ("shared_preload_libraries", "adminpack"),
        ] {
            assert_eq!(check(name, value).unwrap_err().code, Code::Usage, "{name} {value}");
        }
    }

    proptest! {
        #[test]
        fn an_accepted_value_is_one_plain_word(
            index in 0..ALLOWED.len(),
            value in "-?[0-9]{1,4}(\\.[0-9])?(kB|MB|s|min)?\\PC?|\\PC{0,6}",
        ) {
            if ALLOWED[index].check(&value).is_ok() {
                prop_assert!(value.bytes().all(|b| b.is_ascii_alphanumeric() || b".-".contains(&b)));
            }
        }
    }
}
