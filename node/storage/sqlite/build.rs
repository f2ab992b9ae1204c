//! Compiles the SQLite source that `libsqlite3-sys` ships, with Rung's options.

use std::env;
use std::error::Error;
use std::path::PathBuf;

const OPTIONS: &[&str] = &[
    // Replication reads and writes raw pages, and pins readers to snapshots.
    "SQLITE_ENABLE_DBPAGE_VTAB",
    "SQLITE_ENABLE_SNAPSHOT",
    // Relation sizes, the origin of result columns, and planner statistics.
    "SQLITE_ENABLE_DBSTAT_VTAB",
    "SQLITE_ENABLE_COLUMN_METADATA",
    "SQLITE_ENABLE_STAT4",
    // The rows that change during a move to PostgreSQL.
    "SQLITE_ENABLE_PREUPDATE_HOOK",
    // Each level of a cascading foreign key, such as a reply to a reply, is a nested trigger.
    // The time of a cascade grows with the square of its depth.
    "SQLITE_MAX_TRIGGER_DEPTH=5000",
    // The defaults of `libsqlite3-sys`, which `rusqlite` is tested with.
    "SQLITE_DEFAULT_FOREIGN_KEYS=1",
    "SQLITE_ENABLE_API_ARMOR",
    "SQLITE_THREADSAFE=1",
    "SQLITE_USE_URI",
    "HAVE_ISNAN",
    "HAVE_LOCALTIME_R",
    "HAVE_USLEEP=1",
];

fn main() -> Result<(), Box<dyn Error>> {
    let directory = env::var_os("DEP_SQLITE3_INCLUDE").ok_or(
        "libsqlite3-sys did not provide SQLite's source; unset LIBSQLITE3_SYS_USE_PKG_CONFIG",
    )?;
    let source = PathBuf::from(directory).join("sqlite3.c");
    println!("cargo:rerun-if-changed={}", source.display());

    let mut build = cc::Build::new();
    for option in OPTIONS {
        build.flag(format!("-D{option}"));
    }
    // Linking the whole archive defines every symbol before the linker reaches the archive of
    // `libsqlite3-sys`, so it takes nothing from there.
    build.file(source).warnings(false).link_lib_modifier("+whole-archive");
    Ok(build.try_compile("rung_sqlite3")?)
}
