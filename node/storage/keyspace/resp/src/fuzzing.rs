//! What any bytes from a client come to.

use std::sync::{Arc, LazyLock};

use rung_cache::{Config, Policy};

use crate::app::App;
use crate::directory::Directory;
use crate::memcached;
use crate::reply::Reply;
use crate::session::{Input, Session, Step};

/// The memory of the app whose client sends the bytes.
const LIMIT: usize = 1024 * 1024;
/// Assigning the slots takes longer than most inputs do.
static DIRECTORY: LazyLock<Arc<Directory>> = LazyLock::new(|| Arc::new(Directory::alone()));

/// Carries out whatever a client sends, for a fuzzer. It ends, and what it leaves behind is
/// within the app's memory.
pub fn parse_any(bytes: &[u8]) {
    let config = Config { limit: LIMIT, policy: Policy::Default, seed: 1 };
    let directory = Arc::clone(&DIRECTORY);
    let app = Arc::new(App::new("app", config, Arc::new(|_, _, _| ()), Arc::clone(&directory)));
    let mut session = Session::new(1, String::new(), directory);
    session.enter(Arc::clone(&app));
    let mut input = Input::default();
    input.buffer.extend_from_slice(bytes);
    loop {
        match session.process(&mut input) {
            Step::Read | Step::Close | Step::Open(_) | Step::Unsettled | Step::Fetch(_) => break,
            Step::Wait(waiting) => _ = session.give_up(waiting.number),
            Step::Again | Step::Later | Step::Subscribed | Step::Login(_) => {}
        }
        session.reply.out.clear();
    }
    drop(session);
    let state = app.lock();
    assert!(state.clients.is_empty() && state.waiters.len() == 0);
    assert!(state.store.memory() <= LIMIT);
}

/// The same for what clients of memcached send: each request is told something, whatever the
/// store answers.
pub fn parse_any_text(bytes: &[u8]) {
    memcached::translate_all(bytes, |commands| {
        let mut reply = Reply::new(2);
        for words in commands {
            reply.array(words.len());
            words.iter().for_each(|word| reply.bulk(word));
        }
        parse_any(&reply.out);
    });
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::table::COMMANDS;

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
        fn any_requests_of_memcached_are_told_something(
            lines in prop::collection::vec(
                "(mg|ms|md|ma|set|cas|get|gat|incr) [a-c] ?[0-3]?( [a-zA-Z][0-9a-zA-Z=+]{0,3}){0,6}\r\n", 0..20),
            bytes in prop::collection::vec(any::<u8>(), 0..50),
        ) {
            parse_any_text(lines.concat().as_bytes());
            parse_any_text(&bytes);
            parse_any_text(&[&lines.concat().into_bytes()[..], &bytes].concat());
        }

        #[test]
        fn any_bytes_end(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            parse_any(&bytes);
        }
    }
}
