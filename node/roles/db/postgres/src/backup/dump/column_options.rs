//! Removes PostgreSQL's internal column option from a restore script.
//!
//! Recent minor releases, such as 15.20, store `pg_attver` with each new column. A `pg_dump` that
//! predates the option dumps it like a user's, and its own server then rejects the statement.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::os::unix::fs::FileExt;

use memchr::memmem::{find, rfind};

/// Longer than any statement that sets the options of a column.
const MAX_LINE_BYTES: usize = 4096;

/// Edits the definitions of tables in place, and leaves the file's position at its end.
pub fn remove_internal(mut script: &File) -> io::Result<()> {
    script.rewind()?;
    let (mut reader, mut line) = (BufReader::with_capacity(1 << 16, script), Vec::new());
    let (mut in_table, mut in_rows) = (false, false);
    while (&mut reader).take(MAX_LINE_BYTES as u64).read_until(b'\n', &mut line)? > 0 {
        let has_type = |name: &str| find(&line, format!("; Type: {name};").as_bytes()).is_some();
        if !line.ends_with(b"\n") {
            reader.skip_until(b'\n')?;
        } else if in_rows {
            in_rows = line != b"\\.\n";
        } else if line.starts_with(b"-- Name: ") || line.starts_with(b"-- Data for Name: ") {
            in_table = has_type("TABLE") || has_type("MATERIALIZED VIEW");
            in_rows = has_type("TABLE DATA");
        } else if in_table && line.starts_with(b"ALTER TABLE ONLY ") {
            // A quoted name may contain a line break.
            if memchr::memchr_iter(b'"', &line).count() % 2 == 1 && line.len() < MAX_LINE_BYTES {
                continue;
            }
            if let Some(mut statement) = without_option(&line) {
                statement.resize(line.len() - 1, b' ');
                script.write_all_at(&statement, reader.stream_position()? - line.len() as u64)?;
            }
        }
        line.clear();
    }
    Ok(())
}

/// The shorter replacement for a statement that sets the option.
fn without_option(statement: &[u8]) -> Option<Vec<u8>> {
    let (head, tail) = statement.split_at(rfind(statement, b" SET (")?);
    let options = str::from_utf8(tail).ok()?.strip_prefix(" SET (")?.strip_suffix(");\n")?;
    let (internal, others): (Vec<_>, Vec<_>) =
        options.split(", ").partition(|it| it.starts_with("pg_attver="));
    let rest = [head, b" SET (", others.join(", ").as_bytes(), b");"].concat();
    (!internal.is_empty()).then_some(if others.is_empty() { Vec::new() } else { rest })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TABLE: &str = "-- Name: t; Type: TABLE; Schema: public\n";
    const LINES: &str = "((ALTER TABLE ONLY )?[t\"é]{0,2} SET \\((pg_attver=1|, |n=1){0,3}\\);\n|\
                         -- Name: t; Type: TABLE;\n|x{4095,4097}\\\\\\.\n){0,6}";

    proptest! {
        #[test]
        fn rows_never_change(definition in LINES, rows in LINES) {
            let end = "x".repeat(MAX_LINE_BYTES);
            let rows = format!("{end}\n-- Data for Name: t; Type: TABLE DATA;\n{rows}\\.\n");
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, [TABLE, &definition, &rows].concat()).unwrap();
            remove_internal(file.as_file()).unwrap();
            let edited = std::fs::read(&file).unwrap();
            prop_assert_eq!(&edited[TABLE.len() + definition.len()..], rows.as_bytes());
        }
    }
}
