//! Text files that people give to a command.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use rung_bundle::text::decode;
use rung_proto::{Code, Failure};

/// More is no file that a node reads.
const MOST: u64 = 1 << 20;

/// Reads a file as any editor saves it; `-` is standard input.
pub fn read_text(path: &Path) -> Result<String, Failure> {
    decode(&read_bytes(path)?).map_err(|error| unreadable(path, error.to_string()))
}

/// Reads a file that may be binary; `-` is standard input.
pub fn read_bytes(path: &Path) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let read = match path.to_str() {
        Some("-") => io::stdin().lock().take(MOST + 1).read_to_end(&mut bytes),
        _ => File::open(path).and_then(|file| file.take(MOST + 1).read_to_end(&mut bytes)),
    };
    read.map_err(|error| unreadable(path, error.to_string()))?;
    if bytes.len() as u64 > MOST {
        return Err(unreadable(path, "it is larger than 1 MiB".to_owned()));
    }
    Ok(bytes)
}

pub fn unreadable(path: &Path, why: String) -> Failure {
    Failure::new(Code::Usage, format!("{} cannot be read", path.display())).because(why)
}
