//! What clients of queues send: frames come to the same in any pieces, a session does what
//! they say, and its answers are frames.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| rung_amqp::parse_any(bytes));
