//! SQLite, compiled with the options that Rung's databases need. A crate that uses `rusqlite`
//! links it with `use rung_sqlite as _;`.
//!
//! `libsqlite3-sys` accepts options only from the environment, and `cargo install --git` does
//! not read the repository's `.cargo/config.toml`. So `build.rs` compiles the same source itself.

// Puts this crate before `libsqlite3-sys` on the linker's command line.
use libsqlite3_sys as _;

#[cfg(test)]
mod tests {
    #[test]
    fn rusqlite_runs_on_this_build_of_sqlite() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        let enabled = |option: &str| -> bool {
            let sql = "SELECT sqlite_compileoption_used(?)";
            connection.query_row(sql, [option], |row| row.get(0)).unwrap()
        };
        assert!(enabled("ENABLE_DBPAGE_VTAB"));
        assert!(enabled("ENABLE_SNAPSHOT"));
        // Only the build of `libsqlite3-sys` has full-text search.
        assert!(!enabled("ENABLE_FTS5"));
    }
}
