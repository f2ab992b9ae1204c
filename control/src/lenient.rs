//! Parses the responses of newer nodes, which may name roles, states and error codes that this
//! version does not know.

use std::sync::Once;

use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_path_to_error::Segment;

/// Parses JSON, and warns once if entries had to be omitted.
///
/// # Errors
/// When it is malformed, or the unknown value is essential.
pub fn parse<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    static WARNING: Once = Once::new();
    let mut document: Value = serde_json::from_slice(json)?;
    let mut omits = false;
    loop {
        match serde_path_to_error::deserialize(&document) {
            Ok(parsed) => {
                if omits {
                    WARNING.call_once(|| {
                        eprintln!(
                            "warning: the node is newer than this ctl; some entries are omitted"
                        );
                    });
                }
                return Ok(parsed);
            }
            Err(error) => {
                let path: Vec<&Segment> = error.path().iter().collect();
                match repair(&mut document, &path, &error.inner().to_string(), omits) {
                    Some(Repair::Omitted) => omits = true,
                    Some(Repair::Replaced) => {}
                    None => return Err(error.into_inner()),
                }
            }
        }
    }
}

enum Repair {
    Omitted,
    Replaced,
}

/// Removes an unknown value, or the entry that is incomplete because one was removed.
fn repair(document: &mut Value, path: &[&Segment], error: &str, omits: bool) -> Option<Repair> {
    if !(error.starts_with("unknown variant") || omits && error.starts_with("missing field")) {
        return None;
    }
    let (last, parents) = path.split_last()?;
    let parent = parents.iter().try_fold(document, |value, segment| match segment {
        Segment::Seq { index } => value.get_mut(index),
        Segment::Map { key } => value.get_mut(key),
        Segment::Enum { .. } | Segment::Unknown => None,
    })?;
    match (parent, last) {
        // The message of a failure matters more than its code.
        (Value::Object(fields), Segment::Map { key }) if key == "code" => {
            let before = fields.insert(key.clone(), "internal".into())?;
            (before != "internal").then_some(Repair::Replaced)
        }
        (Value::Object(fields), Segment::Map { key }) => {
            fields.remove(key).map(|_| Repair::Omitted)
        }
        // The path lacks a key that failed to parse, and the error quotes it.
        (Value::Object(fields), Segment::Unknown) => {
            fields.remove(error.split('`').nth(1)?).map(|_| Repair::Omitted)
        }
        (Value::Array(items), Segment::Seq { index }) if *index < items.len() => {
            items.remove(*index);
            Some(Repair::Omitted)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rung_api::{Finding, OperationState};
    use rung_proto::{Code, Failure, Role};

    use super::*;

    #[test]
    fn unknown_roles_are_omitted() {
        let roles: Vec<Role> = parse(br#"["mail", "web", "search"]"#).unwrap();
        assert_eq!(roles, [Role::Web]);
        let counts: BTreeMap<Role, u32> = parse(br#"{"mail": 1, "web": 2}"#).unwrap();
        assert_eq!(counts, BTreeMap::from([(Role::Web, 2)]));
    }

    #[test]
    fn an_entry_with_an_unknown_state_is_omitted() {
        let json = br#"[{"severity": "hint", "check": "a", "message": ""},
                        {"severity": "ok", "check": "b", "message": ""}]"#;
        let findings: Vec<Finding> = parse(json).unwrap();
        assert_eq!(findings.iter().map(|it| &it.check).collect::<Vec<_>>(), ["b"]);
    }

    #[test]
    fn a_failure_with_an_unknown_code_keeps_its_message() {
        let failure: Failure = parse(br#"{"code": "quota", "what": "it is full"}"#).unwrap();
        assert_eq!(failure, Failure::new(Code::Internal, "it is full"));
    }

    #[test]
    fn other_errors_remain_errors() {
        assert!(parse::<OperationState>(br#""paused""#).is_err());
        assert!(parse::<Vec<Finding>>(br#"[{"severity": "ok"}]"#).is_err());
        assert!(parse::<Vec<Role>>(b"[1]").is_err());
    }
}
