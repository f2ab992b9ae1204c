//! Follows a server's responses on their way to a client.

use rung_postgres::wire::{
    CancelKey, HEADER, MAX_READ, Malformed, UNSURE, error_code, header, is_one_request,
};

use crate::protocol::memory::Memory;
use crate::protocol::memory::pooled::ServerState;

/// Follows what a server sends, as it comes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Answers {
    /// Bytes of a message that are still to come.
    missing: usize,
}

/// What there is to do with some bytes of a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Taken {
    /// So many can be passed on. The rest is to be looked at again, with what follows.
    pub length: usize,
    /// The next message is not for the client.
    pub stop: Option<Stop>,
}

/// Why a message does not reach the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// It says that a commit is not known to be on a majority of the copies; the server calls
    /// it done all the same.
    Unsure,
    /// It is an error, but another shard may have committed.
    ShardUnsure,
    /// The server ends, and another one can go on.
    Moves,
    /// The settings of a pooled client could not be restored.
    NotRestored,
}

/// The codes of a server that ends: it was told to, another process of it crashed, or it
/// takes no sessions.
const ENDS: [&[u8]; 3] = [b"57P01", b"57P02", b"57P03"];
/// More than PostgreSQL's limits on parameters and columns allow.
const MAX_DESCRIPTION: usize = 512 * 1024;

impl Answers {
    /// Whether part of a message has been taken and the rest has not.
    pub fn is_within(&self) -> bool {
        self.missing > 0
    }

    /// Takes what can be passed on.
    ///
    /// # Errors
    /// When it is no message of the protocol.
    pub fn take(&mut self, input: &[u8], memory: &mut Memory) -> Result<Taken, Malformed> {
        let mut taken = Taken::default();
        loop {
            let body = self.missing.min(input.len() - taken.length);
            (self.missing, taken.length) = (self.missing - body, taken.length + body);
            if self.missing > 0 {
                return Ok(taken);
            }
            let rest = &input[taken.length..];
            let Some((kind, length)) = header(rest)? else { return Ok(taken) };
            let is_read = b"13CNESZ".contains(&kind) && length <= MAX_READ
                || b"tT".contains(&kind) && length <= MAX_DESCRIPTION;
            let read = if is_read || memory.is_in_prelude() { length } else { 0 };
            let Some(body) = rest.get(HEADER..HEADER + read) else { return Ok(taken) };
            if kind == b'N' && body.windows(UNSURE.len()).any(|part| part == UNSURE) {
                return Ok(Taken { stop: Some(Stop::Unsure), ..taken });
            }
            let ends = kind == b'E' && error_code(body).is_some_and(|code| ENDS.contains(&code));
            let is_skipped = kind == b'E' && memory.is_in_prelude();
            let may_repeat = || (is_skipped || !memory.is_sharded) && memory.may_ask_again();
            if (ends || is_skipped) && (memory.may_move() || may_repeat()) {
                memory.was_terminated = !is_skipped && error_code(body) == Some(ENDS[0]);
                return Ok(Taken { stop: Some(Stop::Moves), ..taken });
            }
            if is_skipped && !ends {
                return Ok(Taken { stop: Some(Stop::NotRestored), ..taken });
            }
            if kind == b'E' && memory.may_have_committed(body) {
                return Ok(Taken { stop: Some(Stop::ShardUnsure), ..taken });
            }
            if !memory.hides(kind, body, taken.length) {
                memory.note(kind, body);
            }
            self.missing = HEADER + length;
        }
    }
}

/// Reads bytes as each thing that a server or a client sends, for the fuzzer: pieces do not
/// matter.
pub fn parse_any(bytes: &[u8]) {
    let _ = (CancelKey::decode(bytes), error_code(bytes));
    rung_postgres::citus::parse_any(bytes);
    crate::protocol::sharded::parse_any(bytes);
    let answers = |size: usize| {
        let (mut answers, mut memory) = (Answers::default(), Memory::default());
        let (mut input, mut passed) = (Vec::new(), 0);
        for piece in bytes.chunks(size) {
            input.extend_from_slice(piece);
            let taken = answers.take(&input, &mut memory)?;
            passed += taken.length;
            if taken.stop.is_some() {
                return Ok((passed, taken.stop));
            }
            input.drain(..taken.length);
        }
        Ok::<_, Malformed>((passed, None))
    };
    let requests = |size: usize| {
        let (mut memory, mut input, mut passed) = (Memory::default(), Vec::new(), 0);
        for piece in bytes.chunks(size) {
            input.extend_from_slice(piece);
            let length = memory.hear(&input)?;
            passed += length;
            input.drain(..length);
        }
        Ok::<_, Malformed>((passed, memory.owes_nothing(), memory.tie()))
    };
    let mut pooled = Memory::default();
    pooled.start_pooling(bytes, "");
    pooled.is_sharded = bytes.len() & 1 == 1;
    for part in bytes.split(|byte| *byte == 0xff) {
        if pooled.is_idle()
            && let Some(server) = pooled.detach()
        {
            pooled.defer_parse(part);
            let server = if is_one_request(part) { server } else { ServerState::default() };
            pooled.attach(server, bytes.len() & 2 == 2);
        }
        let Ok(length) = pooled.hear(part) else { break };
        pooled.edited(&part[..length]);
        let Ok(taken) = Answers::default().take(part, &mut pooled) else { break };
        pooled.edited(&part[..taken.length]);
    }
    crate::protocol::memory::routed::parse_any(bytes);
    let all = bytes.len().max(1);
    assert_eq!(answers(all).ok(), answers(3).ok());
    assert_eq!(requests(all).ok(), requests(3).ok());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        let length = (body.len() as u32 + 4).to_be_bytes();
        [&[kind][..], &length, body].concat()
    }

    /// Somebody who has asked for something.
    fn asked() -> Memory {
        let mut memory = Memory::default();
        memory.hear(&message(b'Q', b"SELECT 1\0")).unwrap();
        memory
    }

    #[test]
    fn a_server_has_finished_when_it_has_said_so_to_the_last_byte() {
        let (mut answers, mut memory) = (Answers::default(), asked());
        let mut take = |bytes: &[u8]| {
            let taken = answers.take(bytes, &mut memory)?;
            Ok::<_, Malformed>((taken.length, answers.is_within(), memory.owes_nothing()))
        };
        let row = message(b'D', b"a row of it");
        let ready = message(b'Z', b"I");
        assert_eq!(take(&row), Ok((row.len(), false, false)));
        assert_eq!(take(&row[..5]), Ok((5, true, false)));
        assert_eq!(take(&row[5..]), Ok((row.len() - 5, false, false)));
        assert_eq!(take(&ready[..5]), Ok((0, false, false)));
        assert_eq!(take(&ready), Ok((6, false, true)));
        assert_eq!(take(&[b'T', 0, 0, 0, 3]), Err(Malformed));
    }

    #[test]
    fn a_commit_that_did_not_wait_for_the_other_copies_is_not_passed_on_as_done() {
        let (mut answers, mut memory) = (Answers::default(), asked());
        let notice = message(b'N', b"SNOTICE\0Mhello\0RExec\0\0");
        let warning = message(b'N', b"SWARNING\0C01000\0Mcanceling\0RSyncRepWaitForLSN\0\0");
        let all = [&notice[..], &warning, &message(b'C', b"COMMIT\0")].concat();
        let held = Taken { length: notice.len(), stop: None };
        let is_part = answers.take(&all[..notice.len() + 20], &mut memory);
        assert_eq!(is_part, Ok(held), "it is not whole yet");
        let stopped = Taken { length: 0, stop: Some(Stop::Unsure) };
        assert_eq!(answers.take(&all[notice.len()..], &mut memory), Ok(stopped));
    }

    #[test]
    fn a_client_hears_that_its_server_ends_only_when_no_other_one_can_go_on() {
        let ends = message(b'E', b"SFATAL\0C57P01\0Mterminating connection\0\0");
        let take = |mut memory| Answers::default().take(&ends, &mut memory);
        let stopped = Taken { length: 0, stop: Some(Stop::Moves) };
        assert_eq!(take(Memory::default()), Ok(stopped));
        assert_eq!(take(asked()), Ok(stopped));
        let mut sharded = asked();
        sharded.is_sharded = true;
        assert_eq!(take(sharded), Ok(Taken { length: ends.len(), stop: None }));
        let mut answered = asked();
        answered.note(b'T', b"");
        assert_eq!(take(answered), Ok(Taken { length: ends.len(), stop: None }));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused_alike_in_any_pieces(
            kinds in prop::collection::vec((prop::sample::select(b"ZCTNN".to_vec()), 0u32..9), 0..9),
            rest in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            let mut bytes = Vec::new();
            for (kind, length) in kinds {
                bytes.extend(message(kind, &vec![1; length as usize]));
            }
            bytes.extend(rest);
            parse_any(&bytes);
        }
    }
}
