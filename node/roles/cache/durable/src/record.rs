//! The encoding of a journal record: a version, receipts, and effects. Numbers are little-endian.

use rung_cache::EffectError;
use rung_resp::{Receipt, ReplyPosition};

const VERSION: u8 = 1;

pub fn encode(receipts: &[Receipt], effects: &[u8]) -> Vec<u8> {
    let mut record = vec![VERSION];
    record.extend((receipts.len() as u32).to_le_bytes());
    for Receipt { position, reply } in receipts {
        for number in [position.connection, position.offset, reply.len() as u64] {
            record.extend(number.to_le_bytes());
        }
        record.extend_from_slice(reply);
    }
    record.extend_from_slice(effects);
    record
}

pub fn decode(mut record: &[u8]) -> Result<(Vec<Receipt>, &[u8]), EffectError> {
    match take(&mut record)? {
        [VERSION] => {}
        [version] => return Err(EffectError::Unknown(version)),
    }
    let mut receipts = Vec::new();
    for _ in 0..u32::from_le_bytes(take(&mut record)?) {
        let mut number = || take(&mut record).map(u64::from_le_bytes);
        let position = ReplyPosition { connection: number()?, offset: number()? };
        let length = usize::try_from(number()?).map_err(|_| EffectError::Malformed)?;
        let reply = record.split_off(..length).ok_or(EffectError::Malformed)?.to_vec();
        receipts.push(Receipt { position, reply });
    }
    Ok((receipts, record))
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], EffectError> {
    let (first, rest) = bytes.split_first_chunk().ok_or(EffectError::Malformed)?;
    *bytes = rest;
    Ok(*first)
}
