//! `[build]`, `[release]`, `[cron.NAME]` and `[run]`: processes that exit and are not restarted.

use std::collections::BTreeMap;
use std::time::Duration;

use rung_duration::{DAY, HOUR};
use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::env::check_variable_name;
use super::limits::{ResourceLimits, limits};
use super::{Manifest, ManifestError, Reader, check_command, check_name, milliseconds};
use crate::schedule::{self, Schedule, ScheduleError};

const MAX_CRON_JOBS: usize = 64;
/// Maximum length of `[build] env` and `[build] packages`.
const MAX_LIST_ITEMS: usize = 256;
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) const CONSOLE_DEFAULTS: RunLimits =
    RunLimits { timeout_ms: DAY.as_secs() * 1000, resources: ResourceLimits::NONE };
pub(super) const RELEASE_DEFAULTS: RunLimits =
    RunLimits { timeout_ms: HOUR.as_secs() * 1000, resources: ResourceLimits::NONE };

/// The time and the resources that a run may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunLimits {
    pub timeout_ms: u64,
    #[serde(default, skip_serializing_if = "ResourceLimits::is_empty")]
    pub resources: ResourceLimits,
}

/// A shell command that runs to completion in a release.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Task {
    /// Empty in a `[release]` that only checks.
    pub command: String,
    pub limits: RunLimits,
    /// `[release] check`: findings stop the deploy (`true`), or the check is off (`false`). By
    /// default, findings are warnings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<bool>,
    /// `[release] page`: a path that new instances must serve, with its assets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
}

impl Manifest {
    pub fn release_command(&self) -> Option<&str> {
        self.release.as_ref().map(|task| task.command.as_str()).filter(|it| !it.is_empty())
    }

    /// Whether a deploy runs the release check. Without `[release]`, only apps that may use a
    /// supported framework pay for the additional run.
    pub fn wants_release_check(&self) -> bool {
        if let Some(task) = &self.release {
            return task.check != Some(false);
        }
        let hints = ["wsgi", "asgi", "manage.py", "rails", "puma", "artisan"];
        let has_hint = hints.iter().any(|hint| self.web.command.contains(hint));
        self.image.is_none() && (has_hint || self.web.document_root.as_deref() == Some("public"))
    }

    pub fn checked_page(&self) -> Option<&str> {
        self.release.as_ref()?.page.as_deref()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Build {
    /// Replaces the detected steps.
    #[serde(default)]
    pub command: Option<String>,
    /// Runs before the dependencies are installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<String>,
    /// Runs after compilation, before assets are collected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// The names of the secret variables that the build may read.
    #[serde(default)]
    pub env: Vec<String>,
    /// System packages that must be installed on the nodes.
    #[serde(default)]
    pub packages: Vec<String>,
    pub limits: RunLimits,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CronJob {
    pub schedule: String,
    /// A name from the IANA time zone database.
    pub timezone: String,
    pub task: Task,
    /// Whether the manifest has the key `timeout`. Since format 22.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_timeout_key: bool,
}

impl CronJob {
    /// Whether the cluster chooses the timeout. The stored one is then an hour.
    pub fn has_default_timeout(&self) -> bool {
        !self.has_timeout_key && self.task.limits.timeout_ms == milliseconds(HOUR)
    }

    /// The first due time after `after_ms`, in milliseconds since 1970.
    pub fn next_after(&self, after_ms: u64) -> Option<u64> {
        Schedule::new(&self.schedule, &self.timezone).ok()?.next_after(after_ms)
    }
}

/// Declares a section with the keys of [`RunLimits`]. `#[serde(flatten)]` would lose the line
/// numbers and accept unknown keys.
macro_rules! run_section {
    ($name:ident { $($(#[$attribute:meta])* $key:ident: $type:ty),* $(,)? }) => {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        pub(super) struct $name {
            $($(#[$attribute])* $key: $type,)*
            timeout: Option<Spanned<String>>,
            memory: Option<Spanned<String>>,
            cpu: Option<Spanned<f64>>,
            processes: Option<Spanned<u32>>,
        }

        impl $name {
            fn limits(&self, reader: Reader<'_>, default: Duration) -> Result<RunLimits, ManifestError> {
                let timeout = reader.optional(&self.timeout, |text| timeout(text))?;
                Ok(RunLimits {
                    timeout_ms: milliseconds(timeout.unwrap_or(default)),
                    resources: limits(reader, &self.memory, &self.cpu, &self.processes)?,
                })
            }
        }
    };
}

run_section!(RawBuild {
    /// `ctl deploy` applies it.
    #[serde(rename = "root")]
    _root: Option<String>,
    before: Option<Spanned<String>>,
    after: Option<Spanned<String>>,
    command: Option<Spanned<String>>,
    #[serde(default)]
    env: Vec<Spanned<String>>,
    #[serde(default)]
    packages: Vec<Spanned<String>>,
});
run_section!(RawRelease {
    command: Option<Spanned<String>>,
    check: Option<bool>,
    page: Option<Spanned<String>>,
});
run_section!(RawCronJob {
    command: Spanned<String>,
    schedule: Spanned<String>,
    timezone: Option<Spanned<String>>,
});
run_section!(RawRun {});

pub(super) type RawCronJobs = BTreeMap<Spanned<String>, RawCronJob>;

fn timeout(text: &str) -> Result<Duration, String> {
    rung_duration::parse_in(text, MIN_TIMEOUT..=DAY).map_err(|why| why.to_string())
}

fn command(text: &str) -> Result<String, String> {
    check_command(text).map(|()| text.to_owned())
}

pub(super) fn build(reader: Reader<'_>, raw: RawBuild) -> Result<Build, ManifestError> {
    let list = |items: &[Spanned<String>], check: fn(&str) -> Result<(), String>| {
        let item = |(index, item)| {
            reader.read(item, |name: &String| match index < MAX_LIST_ITEMS {
                true => check(name).map(|()| name.clone()),
                false => Err(format!("the list has more than {MAX_LIST_ITEMS} items")),
            })
        };
        items.iter().enumerate().map(item).collect::<Result<Vec<_>, _>>()
    };
    Ok(Build {
        command: reader.optional(&raw.command, |text| command(text))?,
        before: reader.optional(&raw.before, |text| command(text))?,
        after: reader.optional(&raw.after, |text| command(text))?,
        env: list(&raw.env, check_variable_name)?,
        packages: list(&raw.packages, check_package)?,
        limits: raw.limits(reader, HOUR)?,
    })
}

fn check_package(name: &str) -> Result<(), String> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"+-._".contains(&b);
    let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if starts_well && name.len() <= 128 && name.bytes().all(allowed) {
        return Ok(());
    }
    let shown: String = name.chars().take(80).collect();
    Err(format!("expected the name of one package, such as \"libpq-dev\", got {shown:?}"))
}

pub(super) fn release(reader: Reader<'_>, raw: RawRelease) -> Result<Task, ManifestError> {
    let command = reader.optional(&raw.command, |text| command(text))?.unwrap_or_default();
    let page = reader.optional(&raw.page, |text| super::web::health_path(text))?;
    Ok(Task { command, limits: raw.limits(reader, HOUR)?, check: raw.check, page })
}

pub(super) fn run(reader: Reader<'_>, raw: &RawRun) -> Result<RunLimits, ManifestError> {
    raw.limits(reader, DAY)
}

pub(super) fn cron_jobs(
    reader: Reader<'_>,
    raw: RawCronJobs,
) -> Result<BTreeMap<String, CronJob>, ManifestError> {
    if raw.len() > MAX_CRON_JOBS {
        let message = format!("more than {MAX_CRON_JOBS} sections [cron.NAME]");
        return Err(ManifestError { line: None, message });
    }
    let describe = |error: ScheduleError| error.to_string();
    let mut jobs = BTreeMap::new();
    for (name, raw) in raw {
        reader.read(&name, |name| check_name(name))?;
        reader.optional(&raw.timezone, |zone| schedule::time_zone(zone).map_err(describe))?;
        let timezone = raw.timezone.as_ref().map_or("UTC", |zone| zone.get_ref()).to_owned();
        reader.read(&raw.schedule, |text| Schedule::new(text, &timezone).map_err(describe))?;
        let command = reader.read(&raw.command, |text| command(text))?;
        let task = Task { command, limits: raw.limits(reader, HOUR)?, check: None, page: None };
        let has_timeout_key = raw.timeout.is_some();
        let job = CronJob { schedule: raw.schedule.into_inner(), timezone, task, has_timeout_key };
        jobs.insert(name.into_inner(), job);
    }
    Ok(jobs)
}

#[cfg(test)]
mod tests {
    use crate::{Manifest, ManifestError, ResourceLimits, parse_manifest};

    fn with(lines: &str) -> Result<Manifest, ManifestError> {
        parse_manifest(&format!("name = 'a'\ndomain = 'a.test'\n[web]\ncommand = 'a'\n{lines}"))
    }

    #[test]
    fn the_keys_of_runs_are_accepted() {
        let layer = format!("[image]\nlayer = '{}'", "0".repeat(64));
        for lines in [
            "port = 3000",
            "strategy = 'rolling'",
            "memory = '1GB'",
            "cpu = 1",
            "processes = 9",
            "[worker.w]\ncommand = 'w'\nstrategy = 'replace'",
            "[worker.w]\ncommand = 'w'\ncpu = 0.5",
            "[env]\nA = { from = 'B' }",
            "[build]",
            "[release]\ncommand = 'm'",
            "[cron.c]\ncommand = 'c'\nschedule = '@daily'",
            "[run]",
            &layer,
        ] {
            assert!(with(lines).is_ok(), "{lines}");
        }
        assert!(with("").is_ok());
    }

    #[test]
    fn checks_and_schemes_are_accepted() {
        for lines in [
            "[release]",
            "[release]\ncommand = 'm'\ncheck = false",
            "[env]\nA = { from = 'A', scheme = 'b' }\nB = { from = 'A', part = 'host' }",
        ] {
            assert!(with(lines).is_ok(), "{lines}");
        }
    }

    #[test]
    fn a_page_and_build_hooks_are_accepted() {
        for lines in ["[release]\npage = '/a'", "[build]\nbefore = 'a'", "[build]\nafter = 'a'"] {
            assert!(with(lines).is_ok(), "{lines}");
        }
    }

    #[test]
    fn an_app_needs_neither_web_processes_nor_a_domain() {
        let manifest = parse_manifest("name = 'a'\n[cron.c]\ncommand = 'c'\nschedule = '@daily'");
        let manifest = manifest.unwrap();
        assert!(!manifest.has_web() && manifest.hosts().is_empty());
        assert_eq!(manifest.web.instances.max, 0);
    }

    #[test]
    fn limits_are_stored_in_bytes_and_millicpus() {
        let build = with("[build]\nmemory = '512MB'\ncpu = 1.5\ntimeout = '2h'").unwrap().build;
        let limits = build.unwrap().limits;
        let (memory_bytes, millicpus) = (Some(512 << 20), Some(1500));
        assert_eq!(limits.resources, ResourceLimits { memory_bytes, millicpus, processes: None });
        assert_eq!(limits.timeout_ms, 7_200_000);
    }

    #[test]
    fn an_invalid_value_is_refused_with_its_line() {
        let cron = "[cron.c]\ncommand = 'c'\n";
        for (lines, cause) in [
            ("memory = '1MB'".to_owned(), "at least"),
            ("[release]\npage = 'a b'".to_owned(), "expected a path"),
            ("cpu = nan".to_owned(), "number of CPUs"),
            ("processes = 0".to_owned(), "from 1"),
            ("port = 0".to_owned(), "from 1"),
            ("strategy = 'recreate'".to_owned(), "`rolling` or `replace`"),
            ("[build]\npackages = ['a; b']".to_owned(), "one package"),
            ("[build]\nenv = ['A=1']".to_owned(), "a variable's name"),
            ("[release]\ncommand = 'm'\ntimeout = '2d'".to_owned(), "2d"),
            (format!("{cron}schedule = '61 * * * *'"), "61 * * * *"),
            (format!("{cron}schedule = '* * * * * *'"), "five fields"),
            (format!("{cron}schedule = '0 0 30 2 *'"), "never due"),
            (format!("{cron}schedule = '@daily'\ntimezone = 'Mars/Olympus'"), "Mars/Olympus"),
        ] {
            let error = with(&lines).unwrap_err();
            assert_eq!(error.line, Some(4 + lines.lines().count()), "{lines}: {error}");
            assert!(error.message.contains(cause), "{lines}: {error}");
        }
    }
}
