//! `[worker.NAME] backlog`: where a worker's jobs are, if not in the app's AMQP queues.

use rung_api::backlog::{Backlog, Keys, Layout, Library, MAX_NAME_BYTES, MAX_NAMES};
use rung_proto::Role;
use serde::Deserialize;

use super::metrics::check_query;
use super::routing::Texts;
use super::{Manifest, ManifestError};

const REDIS_DATABASES: u8 = 16;

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, expecting = "the name of a library, or a table")]
struct RawBacklog {
    library: Option<String>,
    prefix: Option<String>,
    database: Option<u8>,
    waiting: Option<Texts>,
    group: Option<String>,
    running: Option<Texts>,
    scheduled: Option<Texts>,
    sql: Option<String>,
}

/// Reads the setting, together with the worker's `queue`.
pub(super) fn backlog(value: &toml::Value, queue: Option<&Texts>) -> Result<Backlog, String> {
    let raw = match value.as_str() {
        Some(name) => RawBacklog { library: Some(name.to_owned()), ..RawBacklog::default() },
        None => RawBacklog::deserialize(value.clone()).map_err(|it| it.message().to_owned())?,
    };
    let has_key_options = raw.group.is_some() || raw.running.is_some() || raw.scheduled.is_some();
    if raw.waiting.is_none() && has_key_options {
        return Err("group, running and scheduled need `waiting`".to_owned());
    }
    if raw.library.is_none() && (queue.is_some() || raw.prefix.is_some()) {
        return Err("queue and prefix apply only to a library; remove them".to_owned());
    }
    if raw.database.is_some_and(|number| number >= REDIS_DATABASES || raw.sql.is_some()) {
        return Err(format!("database is a Redis database number below {REDIS_DATABASES}"));
    }
    raw.prefix.iter().chain(&raw.group).try_for_each(|name| check_name(name))?;
    let layout = match (raw.library, raw.waiting, raw.sql) {
        (Some(name), None, None) => library(&name, raw.prefix, queue)?,
        (None, Some(waiting), None) if !waiting.all().is_empty() => Layout::Keys(Keys {
            waiting: names(&waiting)?,
            group: raw.group,
            running: raw.running.as_ref().map(names).transpose()?,
            scheduled: raw.scheduled.as_ref().map(names).transpose()?,
        }),
        (None, None, Some(query)) => return check_query(&query).map(|()| Backlog::Sql { query }),
        _ => return Err("specify exactly one of library, waiting and sql".to_owned()),
    };
    Ok(Backlog::Redis { database: raw.database.unwrap_or(0), layout })
}

fn library(name: &str, prefix: Option<String>, queue: Option<&Texts>) -> Result<Layout, String> {
    let Some(library) = Library::ALL.into_iter().find(|library| library.name() == name) else {
        let known = Library::ALL.map(Library::name).join(", ");
        return Err(format!("the libraries are {known}; for others, set `waiting` or `sql`"));
    };
    let queues = queue.map(names).transpose()?.unwrap_or_default();
    if queues.is_empty() && (library == Library::BullMq || queue.is_some()) {
        return Err("set `queue` to the queues that the worker consumes".to_owned());
    }
    Ok(Layout::Library { library, prefix, queues })
}

fn names(setting: &Texts) -> Result<Vec<String>, String> {
    let mut names = setting.all().to_vec();
    if names.len() > MAX_NAMES {
        return Err(format!("a list can have at most {MAX_NAMES} names"));
    }
    names.iter().try_for_each(|name| check_name(name))?;
    names.sort();
    names.dedup();
    Ok(names)
}

fn check_name(name: &str) -> Result<(), String> {
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || name.contains(['*', '?']) {
        return Err(format!("a name must have 1 to {MAX_NAME_BYTES} bytes, and no wildcard"));
    }
    Ok(())
}

impl Manifest {
    /// The workers that declare a backlog, by name.
    pub fn backlogs(&self) -> impl Iterator<Item = (&String, &Backlog)> {
        self.workers.iter().filter_map(|(name, worker)| Some((name, worker.backlog.as_ref()?)))
    }

    pub(super) fn check_backlogs(&self) -> Result<(), ManifestError> {
        let Some((name, backlog)) = self.backlogs().find(|(_, it)| !self.uses(it.role())) else {
            return Ok(());
        };
        let section = if backlog.role() == Role::Db { "[db]" } else { "[redis]" };
        let message =
            format!("the backlog of [worker.{name}] needs the section {section}, without `of`");
        Err(ManifestError { line: None, message })
    }
}

#[cfg(test)]
mod tests {
    use rung_proto::encoding::{decode, encode};

    use crate::{Manifest, ManifestError, parse_manifest};

    fn with(lines: &str) -> Result<Manifest, ManifestError> {
        parse_manifest(&format!("name = 'a'\n[worker.mail]\ncommand = 'a'\n{lines}\n"))
    }

    #[test]
    fn every_form_survives_the_control_log() {
        for lines in [
            "backlog = 'sidekiq'\n[redis]",
            "backlog = { library = 'bullmq', prefix = 'a', database = 15 }\nqueue = '{a b}'\n[redis]",
            "backlog = { waiting = 'a', group = 'b', scheduled = [] }\n[redis]",
            "backlog.sql = 'SELECT 1 AS waiting'\n[db]",
            "[worker.mail.backlog]\nwaiting = ['a', 'b']\n[redis]",
        ] {
            let manifest = with(lines).unwrap();
            assert_eq!(manifest.workers["mail"].configured_queues("mail"), None, "{lines}");
            assert_eq!(decode::<Manifest>(&encode(&manifest)).unwrap(), manifest);
        }
    }

    #[test]
    fn a_setting_that_cannot_be_measured_is_refused() {
        for (setting, expected) in [
            ("'resque'", "bullmq, celery, rq, sidekiq"),
            ("'bullmq'", "set `queue`"),
            ("'rq'\nqueue = 'a*'", "no wildcard"),
            ("'rq'", "[redis]"),
            ("7", "the name of a library"),
            ("{ sql = 'SELECT 1' }", "[db]"),
            ("{ sql = ' ' }", "empty"),
            ("{ sql = 'a', library = 'rq' }", "exactly one"),
            ("{ waiting = [] }", "exactly one"),
            ("{ waiting = 'a' }\nqueue = 'a'", "only to a library"),
            ("{ waiting = 'a', database = 16 }", "below 16"),
            ("{ library = 'rq', running = 'a' }", "need `waiting`"),
            ("{ lists = 'a' }", "unknown field `lists`"),
        ] {
            let error = with(&format!("backlog = {setting}")).unwrap_err();
            assert!(error.message.contains(expected), "{setting}: {error}");
        }
    }
}
