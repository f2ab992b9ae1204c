//! The first line of a script, such as `#!lua flags=no-writes`.

use crate::protocol::Refusal;

/// The flags of a script that has such a line.
#[derive(Clone, Copy, Default)]
pub struct Flags {
    pub no_writes: bool,
    pub allow_oom: bool,
    pub no_cluster: bool,
}

fn invalid(what: &str, word: &str) -> Refusal {
    Refusal::Other(format!("ERR {what}: {word}").into())
}

/// Splits a source into its flags and its code, whose line numbers stay the same.
pub fn split(source: &[u8]) -> Result<(Option<Flags>, &[u8]), Refusal> {
    if !source.starts_with(b"#!") {
        return Ok((None, source));
    }
    let end = source.iter().position(|byte| *byte == b'\n');
    let (line, code) = source.split_at(end.ok_or(Refusal::text("ERR Invalid script shebang"))?);
    let (line, mut flags) = (String::from_utf8_lossy(line), Flags::default());
    let mut words = line.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return Err(invalid("Unexpected engine in script shebang", engine));
    }
    for word in words {
        let names = word.strip_prefix("flags=");
        let names = names.ok_or_else(|| invalid("Unknown lua shebang option", word))?;
        for name in names.split(',').filter(|_| !names.is_empty()) {
            match name {
                "no-writes" => flags.no_writes = true,
                "allow-oom" => flags.allow_oom = true,
                "no-cluster" => flags.no_cluster = true,
                // There are no stale replicas, and a script may use all slots of its node.
                "allow-stale" | "allow-cross-slot-keys" => {}
                _ => return Err(invalid("Unexpected flag in script shebang", name)),
            }
        }
    }
    Ok((Some(flags), code))
}
