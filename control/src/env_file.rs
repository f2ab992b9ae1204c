//! Files of variables, for `ctl env set --file` and `ctl deploy --env-file`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use rung_bundle::env_file::{self, Variable};
use rung_proto::{Code, Failure};

const MAX_FILE_BYTES: u64 = 1024 * 1024;

#[derive(Default, PartialEq, Eq, Debug)]
pub struct Variables {
    pub set: BTreeMap<String, String>,
    /// The names that were left out.
    pub skipped: Vec<String>,
}

/// Reads a file, or standard input for `-`, and leaves out the variables named in `skip`.
///
/// # Errors
/// [`Code::Usage`] when the file is unreadable, too large or malformed.
pub fn read(path: &Path, skip: &[&str]) -> Result<Variables, Failure> {
    let read = || -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if path == Path::new("-") {
            io::stdin().lock().take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        } else {
            File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    };
    let shown = path.display();
    let unreadable = || Failure::new(Code::Usage, format!("{shown} cannot be read"));
    let bytes = read().map_err(|error| unreadable().because(error))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(Failure::new(Code::Usage, format!("{shown} is larger than 1 MiB")));
    }
    parse(&bytes, skip).map_err(|error| unreadable().because(error))
}

fn parse(bytes: &[u8], skip: &[&str]) -> Result<Variables, Box<dyn std::error::Error>> {
    let mut variables = Variables::default();
    for Variable { name, value, line } in env_file::parse(&rung_bundle::text::decode(bytes)?)? {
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
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
        let set = [("A", "one two"), ("B", "2")];
        let set = set.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let expected = Variables { set, skipped: vec!["HOST".to_owned()] };
        for bytes in [text.as_bytes().to_vec(), utf16.collect()] {
            assert_eq!(parse(&bytes, &["HOST"]).unwrap(), expected);
        }
        for (bad, line) in [("A=1\nPORT=80", "line 2"), ("A=1\n\n=x", "line 3")] {
            let error = parse(bad.as_bytes(), &[]).unwrap_err().to_string();
            assert!(error.starts_with(line), "{error}");
        }
    }
}
