//! What any bytes from a client come to.

use std::sync::Arc;

use rung_cache::{Config, Policy, Store};

use crate::session::{Input, Session, Step};
use crate::state::{State, now};

/// The memory of the app whose client sends the bytes.
const LIMIT: usize = 1024 * 1024;

/// Carries out whatever a client sends, for a fuzzer. It ends, and what it leaves behind is
/// within the app's memory.
pub fn parse_any(bytes: &[u8]) {
    let config = Config { limit: LIMIT, policy: Policy::Default, seed: 1 };
    let mut state = State::new("app", Store::new(config, now()), Arc::new(|_, _, _| ()));
    let (mut session, mut input) = (Session::new(1, String::new()), Input::default());
    session.enter("app", &mut state);
    input.buffer.extend_from_slice(bytes);
    loop {
        state.begin(now());
        match session.process(&mut input, session.user.is_some().then_some(&mut state)) {
            Step::Read | Step::Close => break,
            Step::Wait(waiting) => _ = state.give_up(waiting.number),
            Step::Again | Step::Later | Step::Subscribed | Step::Login(_) => {}
        }
        session.reply.out.clear();
    }
    session.leave(&mut state);
    assert!(state.clients.is_empty() && state.waiters.len() == 0);
    assert!(state.store.memory() <= LIMIT);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::commands::table::COMMANDS;

    fn word() -> impl Strategy<Value = String> {
        prop_oneof![
            prop::sample::select(vec!["a", "b", "0", "1", "-1", "2", "9999999999", "x", "*", "("]),
            prop::sample::select(vec!["EX", "LIMIT", "COUNT", "MATCH", "BYSCORE", "LEFT", "get"]),
        ]
        .prop_map(str::to_owned)
    }

    fn line() -> impl Strategy<Value = String> {
        let names: Vec<&str> = COMMANDS.iter().map(|spec| spec.name).collect();
        (prop::sample::select(names), prop::collection::vec(word(), 0..7))
            .prop_map(|(name, words)| format!("{name} {}\r\n", words.join(" ")))
    }

    #[test]
    fn a_client_that_resets_is_a_stranger_at_once() {
        parse_any(b"reset\r\nblpop a 0\r\n");
    }

    proptest! {
        #[test]
        fn any_commands_in_any_order_end(lines in prop::collection::vec(line(), 0..60)) {
            parse_any(lines.concat().as_bytes());
        }

        #[test]
        fn any_bytes_end(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            parse_any(&bytes);
        }
    }
}
