//! Files of variables, for `ctl env set --file` and `ctl deploy --env-file`.

use std::collections::BTreeMap;
use std::path::Path;

use rung_bundle::env_file::{self, Variable};
use rung_proto::Failure;

use crate::files::{read_text, unreadable};

#[derive(Default, PartialEq, Eq, Debug)]
pub struct Variables {
    pub set: BTreeMap<String, String>,
    /// The names that were left out.
    pub skipped: Vec<String>,
}

/// Reads a file, or standard input for `-`, and leaves out the variables named in `skip`.
///
/// # Errors
/// When the file is unreadable, too large or malformed.
pub fn read(path: &Path, skip: &[&str]) -> Result<Variables, Failure> {
    parse(&read_text(path)?, skip).map_err(|error| unreadable(path, error.to_string()))
}

fn parse(text: &str, skip: &[&str]) -> Result<Variables, Box<dyn std::error::Error>> {
    let mut variables = Variables::default();
    for Variable { name, value, line } in env_file::parse(text)? {
        if skip.contains(&name.as_str()) {
            variables.skipped.push(name);
            continue;
        }
        rung_bundle::check_variable(&name, &value).map_err(|why| format!("line {line}: {why}"))?;
        variables.set.insert(name, value);
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_variables_may_come_from_any_editor() {
        let text = "# ours\r\nexport A=\"one two\"\r\nB=2 # two\r\nHOST=x\r\n";
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: Vec<u8>| {
            std::fs::write(&file, bytes).unwrap();
            read(file.path(), &["HOST"])
        };
        let set = [("A", "one two"), ("B", "2")];
        let set = set.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let expected = Variables { set, skipped: vec!["HOST".to_owned()] };
        let marked = format!("\u{feff}{text}");
        for bytes in [text.into(), utf16(&marked), marked.into()] {
            assert_eq!(read(bytes).unwrap(), expected);
        }
        assert!(read(utf16(text)).unwrap_err().why.contains("zero byte"));
        for (bad, line) in [("A=1\nPORT=80", "line 2"), ("A=1\n\n=x", "line 3")] {
            let error = parse(bad, &[]).unwrap_err().to_string();
            assert!(error.starts_with(line), "{error}");
        }
    }
}
