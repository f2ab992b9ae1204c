//! Converts a dump into a `psql` script that the app's role can run in one transaction.
//!
//! Dumps from hosted services refer to roles, extensions and event triggers that only exist or
//! work there. Such statements may fail without aborting the restore, and each failure is
//! reported. Schema and data must restore completely, so a table that needs a skipped extension
//! still fails the whole restore.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use rung_api::Locale;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

use super::mapping::Mapping;
use super::mentions::Survey;
use super::{column_options, properties};
use crate::Problem;
use crate::server::account::account;
use crate::server::home::Home;
use crate::server::install::{installed, version_of};
use crate::server::process::{command, output, run};
use crate::server::roles::summary;
use crate::server::sql::Admin;

/// Starts the lines by which the script announces its sections on standard error.
const MARKER: &str = "rung-section ";
const MAX_NOTES: usize = 50;
/// The most SQL without table data that is read into memory.
const MAX_SCHEMA_BYTES: u64 = 1 << 30;
/// The end of the output of `pg_restore`, which contains its `COMMIT`.
pub const TAIL_BYTES: usize = 512;

/// The place in a script where the rows of a streamed dump belong.
pub struct Gap {
    pub offset: u64,
    /// The list for `pg_restore`.
    pub ids: String,
}

/// The parts of the script, in the order in which they run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Section {
    Schemas,
    Extensions,
    Objects,
    RowSecurity,
    /// From here on, the session acts for all roles.
    Owners,
    /// Comments on extensions, which need their owner.
    Comments,
    Privileges,
    /// The refreshes of materialized views, under the policies of their owners. A policy may need
    /// a setting that only the app's sessions have.
    Views,
    Settings,
}

const SECTIONS: [Section; 9] = [
    Section::Schemas,
    Section::Extensions,
    Section::Objects,
    Section::RowSecurity,
    Section::Owners,
    Section::Comments,
    Section::Privileges,
    Section::Views,
    Section::Settings,
];

impl Section {
    fn is_required(self) -> bool {
        matches!(self, Self::Schemas | Self::Objects | Self::RowSecurity | Self::Owners)
    }
}

/// What happens to an entry of the dump's table of contents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Entry<'a> {
    Restore(Section, u32),
    /// Only a superuser can create an event trigger. This holds its name.
    EventTrigger(&'a str),
    Ignore,
}

/// Classifies a line of `pg_restore --list`: `ID; CATALOG OID TYPE SCHEMA NAME OWNER`.
fn classify(line: &str) -> Entry<'_> {
    let parsed = line.split_once("; ").and_then(|(id, rest)| Some((id.parse().ok()?, rest)));
    let Some((id, rest)) = parsed else { return Entry::Ignore };
    let entry = rest.splitn(3, ' ').nth(2).unwrap_or_default();
    let is = |prefix: &str| entry.starts_with(prefix);
    if let Some(rest) = entry.strip_prefix("EVENT TRIGGER - ") {
        return Entry::EventTrigger(rest.rsplit_once(' ').map_or(rest, |(name, _owner)| name));
    }
    let section = match entry.strip_prefix("SCHEMA - ").and_then(|rest| rest.rsplit_once(' ')) {
        // The schema `public` always exists.
        Some(("public", _owner)) => return Entry::Ignore,
        Some(_) => Section::Schemas,
        None if is("COMMENT - EVENT TRIGGER ") => return Entry::Ignore,
        None if is("EXTENSION ") => Section::Extensions,
        None if is("COMMENT - EXTENSION ") => Section::Comments,
        None if is("ACL ") || is("DEFAULT ACL ") => Section::Privileges,
        None if is("ROW SECURITY ") || is("POLICY ") => Section::RowSecurity,
        None if is("COMMENT ") && entry.contains(" POLICY ") => Section::RowSecurity,
        None if rest.starts_with("0 ") && is("MATERIALIZED VIEW DATA ") => Section::Views,
        None => Section::Objects,
    };
    Entry::Restore(section, id)
}

/// The skipped item that a line of `psql`'s standard error reports.
pub fn note(line: &str) -> Option<&str> {
    Some(line.split_once("INFO:  rung-skipped ")?.1)
}

/// Collects what a restore skips, from the table of contents and from the errors of `psql`.
#[derive(Debug, Default)]
pub struct Skipped {
    section: Option<Section>,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    /// The error that stopped the script. Its context may push it out of the end of the log.
    pub error: Option<String>,
}

impl Skipped {
    /// Takes a line of `psql`'s standard error, and returns false if it may explain a failure.
    pub fn consume(&mut self, line: &str) -> bool {
        if let Some(name) = line.strip_prefix(MARKER) {
            self.section = SECTIONS.into_iter().find(|section| format!("{section:?}") == name);
            return true;
        }
        if let Some(note) = note(line) {
            self.add(note.to_owned());
            return true;
        }
        let Some(section) = self.section.filter(|section| !section.is_required()) else {
            if let (None, Some((_, error))) = (&self.error, line.split_once(": ERROR:  ")) {
                self.error = Some(format!("ERROR:  {error}"));
            }
            return line.contains("there is already a transaction in progress");
        };
        match (section, line.split_once(": ERROR:  ")) {
            (Section::Extensions, Some((_, error))) => self.add(format!("an extension: {error}")),
            (Section::Privileges, Some((_, error))) => self.add(format!("privileges: {error}")),
            (Section::Views, Some((_, error))) => self.add(format!(
                "the rows of a materialized view: {error}; refresh it in a session that its \
                 policies admit, or empty it at the source with `REFRESH ... WITH NO DATA`"
            )),
            (Section::Settings, Some((_, error))) => self.add(format!("a setting: {error}")),
            _ => {}
        }
        true
    }

    fn add(&mut self, note: String) {
        if self.notes.len() < MAX_NOTES && !self.notes.contains(&note) {
            self.notes.push(note);
        } else if self.notes.len() == MAX_NOTES && !self.notes.contains(&note) {
            self.notes.push("further items that are not listed".to_owned());
        }
    }
}

/// The table of contents of a dump, and its roles. `script` is an empty file to work with.
pub async fn survey(
    home: &Home,
    database: &str,
    backup: &File,
    script: &File,
) -> Result<(Vec<String>, Survey), Problem> {
    let mut list = pg_restore(home, backup)?;
    list.arg("--list");
    let contents = output(list).await.map_err(|problem| explain(home, problem))?;
    let schema =
        read(home, backup, &ids(&contents, |_, _| true), &["--schema-only"], script).await?;
    Ok((contents, Survey::of(&schema, database)))
}

/// The list for `pg_restore` of the selected lines of a table of contents.
fn ids(contents: &[String], is_wanted: impl Fn(Section, &str) -> bool) -> String {
    let id = |line: &String| match classify(line) {
        Entry::Restore(section, id) if is_wanted(section, line) => Some(format!("{id};\n")),
        _ => None,
    };
    contents.iter().filter_map(id).collect()
}

/// Writes the script for `backup` to the empty file `script`, without the rows of a streamed one.
pub async fn write(
    home: &Home,
    database: &str,
    (backup, contents, is_streamed): (&File, &[String], bool),
    mapping: &Mapping,
    mut script: &File,
) -> Result<(Skipped, Option<Gap>), Problem> {
    let mut gap = None;
    let mut skipped = Skipped { warnings: mapping.warnings(), ..Skipped::default() };
    if !mapping.lost.is_empty() {
        let lost = summary(&mapping.lost);
        skipped.add(format!("the roles {lost} and their restrictions: --keep-roles creates them"));
    }
    for line in contents {
        if let Entry::EventTrigger(name) = classify(line) {
            skipped.add(format!("the event trigger {name}: it needs a superuser"));
        }
    }
    let has_policies = !ids(contents, |of, _| of == Section::RowSecurity).is_empty();
    for section in SECTIONS {
        if section == Section::Owners {
            writeln!(script, "SET ROLE NONE;").map_err(file_error)?;
        }
        let ids = ids(contents, |of, line| match section {
            // Entries with data are in no catalog.
            Section::Owners => line.split(' ').nth(1) != Some("0") && mapping.may_own(line),
            _ if of == Section::Views && !has_policies => section == Section::Objects,
            _ => of == section,
        });
        if ids.is_empty() && section != Section::Settings {
            continue;
        }
        let (stop, rollback) = if section.is_required() { ("on", "off") } else { ("off", "on") };
        writeln!(
            script,
            "\\set ON_ERROR_STOP {stop}\n\\set ON_ERROR_ROLLBACK {rollback}\n\\warn {MARKER}{section:?}"
        )
        .map_err(file_error)?;
        match section {
            Section::Settings => {
                append_properties(home, database, backup, script, &mut skipped).await?
            }
            Section::Owners => {
                let sql = read(home, backup, &ids, &[], script).await?;
                script.write_all(mapping.ownership(&sql).as_bytes()).map_err(file_error)?;
            }
            Section::RowSecurity | Section::Privileges if !mapping.is_empty() => {
                let sql = read(home, backup, &ids, &["--no-owner"], script).await?;
                script.write_all(&mapping.rewrite(&sql)).map_err(file_error)?;
            }
            Section::Objects if is_streamed => {
                append(home, backup, &ids, &["--no-owner", "--section=pre-data"], script).await?;
                let offset = script.stream_position().map_err(file_error)?;
                append(home, backup, &ids, &["--no-owner", "--section=post-data"], script).await?;
                gap = Some(Gap { offset, ids });
            }
            Section::Views => {
                append(home, backup, &ids, &["--no-owner", "--enable-row-security"], script)
                    .await?;
            }
            _ => append(home, backup, &ids, &["--no-owner"], script).await?,
        }
    }
    writeln!(script, "\\set ON_ERROR_STOP on\n\\set ON_ERROR_ROLLBACK off\n\\warn {MARKER}none")
        .map_err(file_error)?;
    writeln!(script, "{}RESET ROLE;", mapping.grants()).map_err(file_error)?;
    let script = script.try_clone().map_err(file_error)?;
    let edit = tokio::task::spawn_blocking(move || column_options::remove_internal(&script));
    edit.await.map_err(io::Error::other).flatten().map_err(file_error)?;
    Ok((skipped, gap))
}

/// Appends the default settings of the dump's database, and compares its sort order.
async fn append_properties(
    home: &Home,
    database: &str,
    backup: &File,
    mut script: &File,
    skipped: &mut Skipped,
) -> Result<(), Problem> {
    let mut command = pg_restore(home, backup)?;
    command.args(["-f", "-", "--create", "--no-owner", "--use-list", "/dev/null"]);
    let lines = output(command).await?;
    let own: String = Admin::connect(home).await?.value(properties::OWN_ORDER).await?;
    let dumped = lines.iter().find_map(|line| Locale::name_in(line));
    skipped.notes.extend(dumped.and_then(|it| properties::order_note(it, &own)));
    for (name, statement) in properties::settings(&lines, database) {
        match statement {
            Some(statement) => writeln!(script, "{statement}").map_err(file_error)?,
            None => skipped.add(format!("the setting {name}: `ALTER DATABASE ... SET` adds it")),
        }
    }
    Ok(())
}

/// The SQL for the listed entries. The end of `script` is the buffer for it.
async fn read(
    home: &Home,
    backup: &File,
    ids: &str,
    options: &[&str],
    mut script: &File,
) -> Result<Vec<u8>, Problem> {
    let start = script.stream_position().map_err(file_error)?;
    append(home, backup, ids, options, script).await?;
    let length = script.stream_position().map_err(file_error)? - start;
    if length > MAX_SCHEMA_BYTES {
        return Err(Problem::Refused(
            "the definitions and privileges in the dump exceed 1 GiB".into(),
        ));
    }
    let mut sql = vec![0; length as usize];
    script.read_exact_at(&mut sql, start).map_err(file_error)?;
    script.set_len(start).and_then(|()| script.seek(SeekFrom::Start(start))).map_err(file_error)?;
    Ok(sql)
}

/// Appends the SQL for the listed entries.
async fn append(
    home: &Home,
    backup: &File,
    ids: &str,
    options: &[&str],
    script: &File,
) -> Result<(), Problem> {
    let mut command = pg_restore(home, backup)?;
    command.args(options).stdout(script.try_clone().map_err(file_error)?);
    convert(home, command, ids).await?;
    remove_final_commit(script).map_err(file_error)
}

/// Runs a `pg_restore` that prints the SQL for the listed entries.
pub async fn convert(home: &Home, mut command: Command, ids: &str) -> Result<(), Problem> {
    static LISTS: AtomicU64 = AtomicU64::new(0);
    let name = format!("restore-{}.list", LISTS.fetch_add(1, Ordering::Relaxed));
    let list = home.path().join(&name);
    // Without --single-transaction the script would commit in the middle, after large objects.
    command.args(["-f", "-", "--single-transaction", "--use-list"]).arg(&list);
    home.write(&name, ids)?;
    let written = run(command).await;
    let _ = fs::remove_file(list);
    written
}

/// Finds the `COMMIT` that `pg_restore` writes last, before a comment and a `psql` command.
pub fn final_commit(tail: &[u8]) -> io::Result<Range<usize>> {
    const COMMIT: &[u8] = b"\nCOMMIT;\n";
    let at = memchr::memmem::rfind(tail, COMMIT);
    let at = at.ok_or_else(|| io::Error::other("pg_restore did not end the script with COMMIT"))?;
    Ok(at + 1..at + COMMIT.len())
}

/// Blanks out that `COMMIT`.
fn remove_final_commit(script: &File) -> io::Result<()> {
    // Newer versions of `pg_restore` leave their output in append mode, in which Linux ignores
    // the offset of this and every later edit.
    fcntl_setfl(script, fcntl_getfl(script)? - OFlags::APPEND)?;
    let length = script.metadata()?.len();
    let mut tail = vec![0; TAIL_BYTES.min(length as usize)];
    let start = length - tail.len() as u64;
    script.read_exact_at(&mut tail, start)?;
    let commit = final_commit(&tail)?;
    script.write_all_at(&vec![b'\n'; commit.len()], start + commit.start as u64)
}

pub fn pg_restore(home: &Home, mut backup: &File) -> Result<Command, Problem> {
    let program = version_of(home.major()?, &installed())?.program("pg_restore");
    let mut command = command(&program, account()?, home.path());
    command.args(["--no-tablespaces", "--no-security-labels"]);
    command.args(["--no-publications", "--no-subscriptions"]);
    backup.rewind().map_err(file_error)?;
    command.stdin(backup.try_clone().map_err(file_error)?);
    Ok(command)
}

fn explain(home: &Home, problem: Problem) -> Problem {
    match (home.major(), &problem) {
        (Ok(major), Problem::Program { log, .. }) if log.contains("unsupported version") => {
            Problem::Refused(format!(
                "{problem}; the dump is from a newer pg_dump than this database's PostgreSQL {major}, \
             so restore it into a database of that version"
            ))
        }
        _ => problem,
    }
}

pub fn file_error(error: io::Error) -> Problem {
    Problem::io("the restore script cannot be written", error)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn entries_are_classified_by_type_and_not_by_name() {
        for (line, expected) in [
            (";     dbname: shop; 1", Entry::Ignore),
            ("5; 2615 2200 SCHEMA - public admin", Entry::Ignore),
            ("6; 2615 9 SCHEMA - public data admin", Entry::Restore(Section::Schemas, 6)),
            ("2; 3079 9 EXTENSION - citext ", Entry::Restore(Section::Extensions, 2)),
            ("7; 0 0 COMMENT - EXTENSION citext ", Entry::Restore(Section::Comments, 7)),
            ("8; 0 0 ACL public TABLE t admin", Entry::Restore(Section::Privileges, 8)),
            ("9; 1259 9 TABLE ACL EXTENSION admin", Entry::Restore(Section::Objects, 9)),
            ("4; 0 9 MATERIALIZED VIEW DATA public v admin", Entry::Restore(Section::Views, 4)),
            ("4; 1259 9 MATERIALIZED VIEW DATA v admin", Entry::Restore(Section::Objects, 4)),
            ("3; 3466 9 EVENT TRIGGER - audit ddl admin", Entry::EventTrigger("audit ddl")),
        ] {
            assert_eq!(classify(line), expected, "{line}");
        }
    }

    #[test]
    fn the_commit_is_also_removed_from_a_file_in_append_mode() {
        let mut file = tempfile::Builder::new().append(true).tempfile().unwrap();
        file.write_all(b"SELECT;\nCOMMIT;\n").unwrap();
        remove_final_commit(file.as_file()).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap().trim_end(), "SELECT;");
    }

    proptest! {
        #[test]
        fn a_table_is_restored_whatever_its_names_are(id: u32, names in "\\PC{0,40}") {
            let line = format!("{id}; 0 1 TABLE DATA {names}");
            prop_assert_eq!(classify(&line), Entry::Restore(Section::Objects, id));
        }

        #[test]
        fn notes_are_bounded(errors in prop::collection::vec("\\PC{0,8}", 0..200)) {
            let mut skipped = Skipped { section: Some(Section::Privileges), ..Skipped::default() };
            for error in errors {
                classify(&error);
                let line = format!("psql:<stdin>:1: ERROR:  {error}");
                prop_assert!(skipped.consume(&line));
            }
            prop_assert!(skipped.notes.len() <= MAX_NOTES + 1);
        }
    }
}
