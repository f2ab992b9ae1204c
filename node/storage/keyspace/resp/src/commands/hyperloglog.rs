//! HyperLogLog: strings in Redis's format, with its hash function and Ertl's estimator, so that
//! both give the same counts and can read each other's values.
//!
//! A header of 16 bytes holds `HYLL`, the encoding and a cached count. The dense encoding packs
//! 16,384 registers of 6 bits; the sparse one has run lengths.

use std::collections::BTreeMap;

use rung_cache::Expiry;

use crate::commands::Call;
use crate::protocol::{Outcome, Refusal};

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The greatest value of a register: one more than the remaining bits of a hash.
const MAX_RANK: usize = 65 - INDEX_BITS as usize;
const HEADER_LEN: usize = 16;
const DENSE_LEN: usize = HEADER_LEN + REGISTERS * 6 / 8;
const MAX_SPARSE_LEN: usize = 3000;
const MAX_SPARSE_RANK: u8 = 32;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// Set in the last byte of the header when the cached count is outdated.
const STALE: u8 = 0x80;

const NOT_HLL: Refusal = Refusal::text("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: Refusal = Refusal::text("INVALIDOBJ Corrupted HLL object detected");

/// MurmurHash64A.
fn hash(bytes: &[u8]) -> u64 {
    const M: u64 = 0xC6A4_A793_5BD1_E995;
    let mix = |value: u64| value ^ (value >> 47);
    let mut hash = 0xADC8_3B19 ^ (bytes.len() as u64).wrapping_mul(M);
    for chunk in bytes.chunks(8) {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        let word = u64::from_le_bytes(word);
        let mixed = if chunk.len() == 8 { mix(word.wrapping_mul(M)).wrapping_mul(M) } else { word };
        hash = (hash ^ mixed).wrapping_mul(M);
    }
    mix(mix(hash).wrapping_mul(M))
}

/// The register of an element, and the value that it raises it to.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    let zeros = ((hash >> INDEX_BITS) | (1 << (MAX_RANK - 1))).trailing_zeros();
    (hash as usize % REGISTERS, zeros as u8 + 1)
}

fn encoding(value: &[u8]) -> Result<u8, Refusal> {
    match value {
        [b'H', b'Y', b'L', b'L', DENSE, ..] if value.len() == DENSE_LEN => Ok(DENSE),
        [b'H', b'Y', b'L', b'L', SPARSE, ..] if value.len() >= HEADER_LEN => Ok(SPARSE),
        _ => Err(NOT_HLL),
    }
}

fn header(encoding: u8) -> Vec<u8> {
    [&b"HYLL"[..], &[encoding], &[0; 10], &[STALE]].concat()
}

/// The three bytes that hold a register and three others, and its shift in them.
fn dense_group(value: &[u8], index: usize) -> (usize, u32, usize) {
    let at = HEADER_LEN + index / 4 * 3;
    (at, u32::from_le_bytes([value[at], value[at + 1], value[at + 2], 0]), index % 4 * 6)
}

fn dense_get(value: &[u8], index: usize) -> u8 {
    let (_, group, shift) = dense_group(value, index);
    (group >> shift) as u8 & 0x3F
}

fn dense_raise(value: &mut [u8], index: usize, rank: u8) {
    let rank = u32::from(rank.max(dense_get(value, index)));
    let (at, group, shift) = dense_group(value, index);
    let group = (group & !(0x3F << shift)) | (rank << shift);
    value[at..at + 3].copy_from_slice(&group.to_le_bytes()[..3]);
}

/// Visits the registers that are not zero, in order.
fn visit(value: &[u8], mut each: impl FnMut(usize, u8)) -> Outcome {
    if encoding(value)? == DENSE {
        let registers = (0..REGISTERS).map(|index| (index, dense_get(value, index)));
        registers.filter(|(_, rank)| *rank > 0).for_each(|(index, rank)| each(index, rank));
        return Ok(());
    }
    let (mut codes, mut index) = (value[HEADER_LEN..].iter(), 0);
    while let Some(&code) = codes.next() {
        let (run, rank) = match code {
            0..0x40 => (usize::from(code), 0),
            0x40..0x80 => {
                (u16::from_be_bytes([code & 0x3F, *codes.next().ok_or(CORRUPT)?]).into(), 0)
            }
            _ => (usize::from(code & 3), ((code >> 2) & 0x1F) + 1),
        };
        if index + run >= REGISTERS {
            return Err(CORRUPT);
        }
        if rank > 0 {
            (index..=index + run).for_each(|index| each(index, rank));
        }
        index += run + 1;
    }
    if index == REGISTERS { Ok(()) } else { Err(CORRUPT) }
}

fn push_zeros(value: &mut Vec<u8>, run: usize) {
    match run {
        0 => {}
        1..=64 => value.push(run as u8 - 1),
        _ => value.extend_from_slice(&(0x4000 | (run as u16 - 1)).to_be_bytes()),
    }
}

/// Encodes the registers that are not zero, given in order: sparse if that is small enough.
fn encode(registers: impl Iterator<Item = (usize, u8)> + Clone) -> Vec<u8> {
    let (mut value, mut next) = (header(SPARSE), 0);
    for (index, rank) in registers.clone() {
        if rank > MAX_SPARSE_RANK || value.len() > MAX_SPARSE_LEN {
            let mut value = header(DENSE);
            value.resize(DENSE_LEN, 0);
            registers.for_each(|(index, rank)| dense_raise(&mut value, index, rank));
            return value;
        }
        let (code, last) = (0x80 | ((rank - 1) << 2), value.len() - 1);
        if index == next && index > 0 && (code..code + 3).contains(&value[last]) {
            value[last] += 1;
        } else {
            push_zeros(&mut value, index - next);
            value.push(code);
        }
        next = index + 1;
    }
    push_zeros(&mut value, REGISTERS - next);
    value
}

/// Sums a series until its terms no longer change the result.
fn converge(mut sum: f64, mut term: impl FnMut() -> f64) -> f64 {
    loop {
        let before = sum;
        sum += term();
        if sum == before {
            return sum;
        }
    }
}

/// Ertl's improved raw estimator, from the number of registers with each value.
fn estimate(registers: &[u8]) -> i64 {
    let (mut histogram, m) = ([0.0; 64], REGISTERS as f64);
    registers.iter().for_each(|rank| histogram[usize::from(*rank)] += 1.0);
    if histogram[0] == m {
        return 0;
    }
    let (mut root, mut weight) = (1.0 - histogram[MAX_RANK] / m, 1.0);
    let tau = converge(1.0 - root, || {
        (root, weight) = (root.sqrt(), weight / 2.0);
        -(1.0 - root).powi(2) * weight
    }) / 3.0;
    let (mut power, mut weight) = (histogram[0] / m, 0.5);
    let sigma = converge(power, || {
        (power, weight) = (power * power, weight * 2.0);
        power * weight
    });
    let sum = histogram[1..MAX_RANK].iter().rev().fold(m * tau, |sum, count| (sum + count) / 2.0);
    (m * m / (2.0 * std::f64::consts::LN_2) / (sum + m * sigma)).round() as i64
}

/// The registers of the union of all keys of a command.
fn union(call: &mut Call) -> Result<Vec<u8>, Refusal> {
    let mut registers = vec![0; REGISTERS];
    for place in 1..call.args.len() {
        if let Some(value) = call.store.text(call.key(place))? {
            visit(value, |index, rank| registers[index] = rank.max(registers[index]))?;
        }
    }
    Ok(registers)
}

pub fn pfadd(call: &mut Call) -> Outcome {
    let (key, added) = (call.key(1), call.args.from(2).map(register_of));
    let old = call.store.text(key)?;
    if let Some(value) = old
        && encoding(value)? == DENSE
    {
        let raised: Vec<_> = added.filter(|(at, rank)| *rank > dense_get(value, *at)).collect();
        if !raised.is_empty() {
            let mut value = value.to_vec();
            raised.iter().for_each(|(index, rank)| dense_raise(&mut value, *index, *rank));
            value[HEADER_LEN - 1] |= STALE;
            let groups = raised.iter().map(|(index, _)| dense_group(&value, *index).0);
            let mut writes: Vec<_> = groups.map(|at| (at, &value[at..at + 3])).collect();
            writes.push((0, &value[..HEADER_LEN]));
            call.store.write_text(key, &writes)?;
        }
        call.reply.flag(!raised.is_empty());
        return Ok(());
    }
    let (mut registers, mut is_changed) = (Vec::new(), old.is_none());
    if let Some(value) = old {
        visit(value, |index, rank| registers.push((index, rank)))?;
    }
    let mut registers = BTreeMap::from_iter(registers);
    for (index, rank) in added {
        let register = registers.entry(index).or_insert(0);
        is_changed |= rank > *register;
        *register = rank.max(*register);
    }
    if is_changed {
        let value = encode(registers.iter().map(|(index, rank)| (*index, *rank)));
        call.store.set(key, &value, Expiry::Keep);
    }
    call.reply.flag(is_changed);
    Ok(())
}

/// Unlike in Redis, it does not cache the count in the value, and so never writes.
pub fn pfcount(call: &mut Call) -> Outcome {
    let count = estimate(&union(call)?);
    call.reply.int(count);
    Ok(())
}

pub fn pfmerge(call: &mut Call) -> Outcome {
    let registers = union(call)?;
    let value = encode(registers.iter().copied().enumerate().filter(|(_, rank)| *rank > 0));
    call.store.set(call.key(1), &value, Expiry::Keep);
    call.reply.ok();
    Ok(())
}
