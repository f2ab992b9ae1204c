//! The encoding of a journal record: a version, a header, and effects.

use rung_cache::EffectError;
use rung_resp::{Receipt, ScriptChange, Subscriber};
use serde::{Deserialize, Serialize};

/// Its receipts do not suffice to resume a session, and are skipped.
const FIRST_VERSION: u8 = 1;
const VERSION: u8 = 2;

/// What a record holds besides effects.
#[derive(Default, Serialize, Deserialize)]
pub struct Header {
    /// Counts the commits. A piece of a snapshot has the number of the record that it follows.
    pub sequence: u64,
    pub receipts: Vec<Receipt>,
    pub scripts: Vec<ScriptChange>,
    /// Omitted if it is empty, as it is below [`crate::HAND_OVER_FORMAT`].
    #[serde(default, skip_serializing_if = "PubSub::is_empty")]
    pub pubsub: PubSub,
}

/// The state of pub/sub for the next primary. Each record replaces that of the previous one.
#[derive(Default, Serialize, Deserialize)]
pub struct PubSub {
    /// The bits of `notify-keyspace-events`.
    pub events: u16,
    /// Only in the last record before a planned handover.
    pub subscribers: Vec<Subscriber>,
}

impl PubSub {
    fn is_empty(&self) -> bool {
        self.events == 0 && self.subscribers.is_empty()
    }
}

pub fn encode(header: &Header, effects: &[u8]) -> Vec<u8> {
    let mut record = vec![VERSION];
    rmp_serde::encode::write(&mut record, header).expect("a vector takes any header");
    record.extend_from_slice(effects);
    record
}

pub fn decode(mut record: &[u8]) -> Result<(Header, &[u8]), EffectError> {
    let header = match take(&mut record)? {
        [VERSION] => rmp_serde::from_read(&mut record).map_err(|_| EffectError::Malformed)?,
        [FIRST_VERSION] => {
            for _ in 0..u32::from_le_bytes(take(&mut record)?) {
                let _position: [u8; 16] = take(&mut record)?;
                let length = usize::try_from(u64::from_le_bytes(take(&mut record)?));
                length.ok().and_then(|it| record.split_off(..it)).ok_or(EffectError::Malformed)?;
            }
            Header::default()
        }
        [version] => return Err(EffectError::Unknown(version)),
    };
    Ok((header, record))
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], EffectError> {
    let (first, rest) = bytes.split_first_chunk().ok_or(EffectError::Malformed)?;
    *bytes = rest;
    Ok(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_effects_of_both_versions_are_found() {
        let scripts = vec![ScriptChange::Flushed, ScriptChange::Loaded("return 1".into())];
        let record = encode(&Header { sequence: 7, scripts, ..Header::default() }, b"effects");
        // Earlier releases read only a header of three elements.
        assert_eq!(record[1], 0x93);
        let (header, effects) = decode(&record).unwrap();
        assert_eq!((header.sequence, header.scripts.len(), effects), (7, 2, &b"effects"[..]));
        let first = [&[1, 1, 0, 0, 0][..], &[9; 16], &2_u64.to_le_bytes(), b"ok", b"effects"];
        assert_eq!(decode(&first.concat()).unwrap().1, b"effects");
        assert!(decode(&record[..5]).is_err());
    }
}
