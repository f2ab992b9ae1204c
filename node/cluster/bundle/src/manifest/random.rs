//! Secrets in `[env]`: the first deploy generates `{ random = 64 }`, and needs `{ required = true }`.

use std::collections::BTreeMap;

use super::env::{RawEnv, check_variable};
use super::{ManifestError, Reader};

/// Removes the required variables from `[env]`, and returns their names.
pub(super) fn take_required(
    reader: Reader<'_>,
    raw: &mut RawEnv,
) -> Result<Vec<String>, ManifestError> {
    let expected = toml::Table::from_iter([("required".to_owned(), toml::Value::from(true))]);
    let required = raw.extract_if(.., |_, value| value.get("required").is_some());
    let names = required.map(|(name, value)| {
        reader.read(&name, |name| match value.as_table() == Some(&expected) {
            true => check_variable(name, "").map(|()| name.clone()),
            false => Err("expected only { required = true }".to_owned()),
        })
    });
    names.collect()
}

/// Removes the random variables from `[env]`, and returns their lengths.
pub(super) fn take(
    reader: Reader<'_>,
    raw: &mut RawEnv,
) -> Result<BTreeMap<String, u8>, ManifestError> {
    let mut lengths = BTreeMap::new();
    for (name, value) in raw.iter() {
        let Some(table) = value.as_table().filter(|it| it.contains_key("random")) else { continue };
        let length = reader.read(name, |name| {
            check_variable(name, "")?;
            match table["random"].as_integer().map(u8::try_from) {
                Some(Ok(length @ 16..)) if table.len() == 1 => Ok(length),
                _ => Err("expected only a length from 16 to 255, as in { random = 64 }".to_owned()),
            }
        })?;
        lengths.insert(name.get_ref().clone(), length);
    }
    raw.retain(|name, _| !lengths.contains_key(name.get_ref()));
    Ok(lengths)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_random_variable_needs_a_safe_length() {
        let read = |line: &str| {
            crate::parse_manifest(&format!("name = 'a'\n[worker.a]\ncommand = 'a'\n[env]\n{line}"))
        };
        let manifest = read("A = { random = 32 }\nB = { from = 'A' }").unwrap();
        assert_eq!(manifest.env_random["A"], 32);
        for bad in ["A = { random = 8 }", "A = { random = 32, from = 'B' }", "PORT.random = 32"] {
            assert_eq!(read(bad).unwrap_err().line, Some(5), "{bad}");
        }
    }
}
