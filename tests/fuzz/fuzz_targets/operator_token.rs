//! Operator tokens: each has exactly one text form.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rung_api::OperatorToken;

fuzz_target!(|text: &str| {
    if let Ok(token) = text.parse::<OperatorToken>() {
        assert_eq!(token.to_string(), text);
    }
});
