//! Adds the flags that Celery and RQ need to scale and restart well, if their version has them.

use super::config::Config;
use super::project::{PYTHON, Pattern, Project, contains, find};

type Version = (u32, u32);

pub fn add(project: &Project, config: &mut Config) {
    for (name, command) in config.workers.clone() {
        let mut flags = String::new();
        let reason = match config.backlogs.get(&name).map(|backlog| backlog.0) {
            Some("celery") if !chooses_prefetch(project, &command) => {
                let python = project.texts(r"^(runtime\.txt|\.python-version)$");
                if has_version(project, "celery", (5, 6)) && !contains(r"(^|-)3\.[0-8]\b", &python)
                {
                    flags += " --disable-prefetch";
                } else {
                    config.note(format!(
                        "The worker {name} prefetches jobs, which the autoscaler cannot see. \
                         With Celery 5.6 or later, add --disable-prefetch."
                    ));
                }
                "the autoscaler sees all waiting jobs"
            }
            Some("rq")
                if contains(r" (-s|--with-scheduler)( |$)", &command)
                    && has_version(project, "rq", (1, 14)) =>
            {
                for (flag, seconds) in [("--maintenance-interval", 30), ("--worker-ttl", 45)] {
                    flags.extend((!command.contains(flag)).then(|| format!(" {flag} {seconds}")));
                }
                "delayed jobs resume soon after a restart"
            }
            _ => continue,
        };
        if !flags.is_empty() {
            config.note(format!("The worker {name} runs with{flags}, so that {reason}."));
            config.workers.insert(name, command + &flags);
        }
    }
}

/// A multiplier of 1 is an attempt to turn prefetching off.
fn chooses_prefetch(project: &Project, command: &str) -> bool {
    let setting = r"(?i)disable.prefetch|prefetch.multiplier\W+([02-9]|1\d)";
    contains(setting, command) || project.mentions(PYTHON, setting)
}

/// Whether a package is declared, and no lock file or requirement keeps it below a version.
fn has_version(project: &Project, package: &str, min: Version) -> bool {
    let texts = |paths| project.texts(paths).to_ascii_lowercase();
    let locks = texts(r"^(Pipfile|poetry|uv|pdm)\.lock$");
    let locked = format!(
        r"(?:^name = `{package}`\s+version = `|`{package}`: \{{[^}}]*`version`: `==)([\d.]+)"
    );
    if let Some(version) = find(&locked, &locks) {
        return allows("==", version, min);
    }
    let declared = texts(r"^((requirements|constraints).*\.txt|pyproject\.toml|Pipfile)$");
    let entry = format!(r"(?:^|`){package}(?:\[[^\]]*\])?([ =<>~!@;(].*|`|\r?$)");
    let entries = Vec::from_iter(Pattern::new(&entry).all(&declared));
    let bound = Pattern::new(r"(?:[=<>~!^]+ *|`)\d[\d.]*|@|\bgit\b");
    !entries.is_empty()
        && entries.iter().all(|entry| {
            // In a list, the next package follows on the same line.
            let own = find(r"^ *= *[{'\x22].*|^[^'\x22;#]*", entry).unwrap_or_default();
            bound.all(own).all(|bound| {
                let digit = bound.find(|it: char| it.is_ascii_digit());
                digit.is_some_and(|at| allows(bound[..at].trim(), &bound[at..], min))
            })
        })
}

/// Whether the newest version within a bound is at least `min`.
fn allows(operator: &str, version: &str, min: Version) -> bool {
    let mut parts: Vec<u32> = version.split('.').map_while(|it| it.parse().ok()).collect();
    let mut is_prefix = version.ends_with('.');
    if operator == "^" || operator == "~=" && parts.len() == 2 {
        parts.truncate(1);
        is_prefix = true;
    }
    let minor = parts.get(1).copied().unwrap_or(if is_prefix { u32::MAX } else { 0 });
    let max = (parts.first().copied().unwrap_or(0), minor);
    match operator {
        ">" | ">=" | "!=" => true,
        "<" => max > min,
        _ => max >= min,
    }
}
