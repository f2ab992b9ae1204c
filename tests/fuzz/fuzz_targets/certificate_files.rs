//! Certificate chains and private keys in the files of operators.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rung_certificate::{CertificateError, read};

fuzz_target!(|input: &[u8]| {
    let Ok(mut keyed) = read(&[input]) else { return };
    let (chain, key) = (keyed.chain_pem(), keyed.key_pem());
    assert_eq!(read(&[chain.as_bytes()]).err(), Some(CertificateError::NoKey));
    let again = read(&[key.as_bytes(), chain.as_bytes()]).expect("its own output");
    assert_eq!((again.chain_pem(), again.key_pem()), (chain.clone(), key));
    let _ = keyed.check(keyed.from_ms);
    keyed.complete([chain.as_str()].into_iter(), keyed.from_ms);
});
