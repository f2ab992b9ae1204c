//! Which versions of PostgreSQL the machine has.

use std::fs;
use std::path::{Path, PathBuf};

use crate::Problem;

/// The oldest major version that is used: before it everybody may make tables in the
/// schema `public`.
pub const OLDEST: u32 = 15;
/// Where Debian and Ubuntu have them, a directory a major version.
const ROOT: &str = "/usr/lib/postgresql";
/// Further directories of that layout, separated by colons. They take precedence.
const ROOTS_VARIABLE: &str = "RUNG_POSTGRES_ROOTS";
/// What a server needs of its version.
const PROGRAMS: [&str; 2] = ["postgres", "initdb"];

/// A version with its programs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Installation {
    pub major: u32,
    pub bin: PathBuf,
}

impl Installation {
    pub fn program(&self, name: &str) -> PathBuf {
        self.bin.join(name)
    }
}

/// The versions that can be used, the oldest first.
pub fn installed() -> Vec<Installation> {
    let own = std::env::var_os(ROOTS_VARIABLE).unwrap_or_default();
    let roots = std::env::split_paths(&own).filter(|root| root.is_absolute());
    let mut found: Vec<_> = roots.chain([ROOT.into()]).flat_map(|root| find(&root)).collect();
    found.sort_by_key(|version| version.major);
    found.dedup_by_key(|version| version.major);
    found
}

fn find(root: &Path) -> Vec<Installation> {
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    let mut found: Vec<Installation> = entries
        .filter_map(|entry| {
            let major = entry.file_name().to_str()?.parse().ok()?;
            let bin = entry.path().join("bin");
            let is_whole = PROGRAMS.iter().all(|program| bin.join(program).is_file());
            (major >= OLDEST && is_whole).then_some(Installation { major, bin })
        })
        .collect();
    found.sort();
    found
}

/// Whether servers of a version can load a module.
pub(crate) fn has_module(major: u32, name: &str) -> bool {
    find_file(major, &["lib", "lib/postgresql"], &format!("{name}.so")).is_some()
}

/// The server program of a version, and its modules.
pub(crate) fn program_files(major: u32) -> Vec<PathBuf> {
    let plpgsql = find_file(major, &["lib", "lib/postgresql"], "plpgsql.so");
    let entries = plpgsql.and_then(|it| fs::read_dir(it.parent()?).ok()).into_iter().flatten();
    let modules = entries.flatten().map(|it| it.path());
    let modules = modules.filter(|path| path.extension().is_some_and(|it| it == "so"));
    modules.chain(find_file(major, &["bin"], "postgres")).collect()
}

/// Whether servers of a version can create an extension.
pub(crate) fn has_extension(major: u32, name: &str) -> bool {
    shared_file(major, &format!("extension/{name}.control")).is_some()
}

/// A file below the `share` directory of a version.
pub(crate) fn shared_file(major: u32, name: &str) -> Option<PathBuf> {
    let debian = format!("../../../share/postgresql/{major}");
    find_file(major, &[debian.as_str(), "share", "share/postgresql"], name)
}

/// `directories` are relative to the parent of the version's `bin`.
fn find_file(major: u32, directories: &[&str], name: &str) -> Option<PathBuf> {
    let versions = installed();
    let prefix = version_of(major, &versions).ok()?.bin.parent()?;
    directories.iter().map(|it| prefix.join(it).join(name)).find(|path| path.is_file())
}

/// The version that new databases are made with.
pub(crate) fn newest(versions: &[Installation]) -> Result<&Installation, Problem> {
    versions
        .last()
        .ok_or_else(|| Problem::Machine("PostgreSQL is not installed on this machine".into()))
}

/// The version that a database is of.
pub(crate) fn version_of(major: u32, versions: &[Installation]) -> Result<&Installation, Problem> {
    versions.iter().find(|version| version.major == major).ok_or_else(|| {
        Problem::Machine(format!(
            "PostgreSQL {major}, which created the database, is not installed"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_served_by_the_version_that_made_it() {
        let version = |major| Installation { major, bin: PathBuf::from("/") };
        let versions = [version(15), version(17)];
        assert_eq!(newest(&versions), Ok(&versions[1]));
        assert_eq!(version_of(15, &versions), Ok(&versions[0]));
        assert!(version_of(16, &versions).unwrap_err().to_string().contains("PostgreSQL 16"));
        assert!(newest(&[]).is_err());
    }

    #[test]
    fn versions_that_are_whole_and_new_enough_are_found() {
        let root = tempfile::tempdir().unwrap();
        for (major, programs) in
            [("17", &PROGRAMS[..]), ("15", &PROGRAMS), ("14", &PROGRAMS), ("16", &["initdb"])]
        {
            let bin = root.path().join(major).join("bin");
            fs::create_dir_all(&bin).unwrap();
            programs.iter().for_each(|program| fs::write(bin.join(program), "").unwrap());
        }
        let found: Vec<u32> = find(root.path()).iter().map(|found| found.major).collect();
        assert_eq!(found, [15, 17]);
        assert_eq!(find(&root.path().join("nowhere")), []);
    }
}
