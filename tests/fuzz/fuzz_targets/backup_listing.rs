//! The object names in the backup of a PostgreSQL database.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|names: &str| rung_postgres::fuzz_backup_listing(names));
