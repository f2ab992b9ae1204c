//! Encrypted backup objects, key files and credentials files.
#![no_main]

use std::io::Read;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use rung_repository::age::{AgeError, Decryptor, Encryptor};
use rung_repository::{RecoveryKey, parse_credentials};

static KEY: LazyLock<RecoveryKey> = LazyLock::new(RecoveryKey::generate);
static VALID: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut file = Vec::new();
    Encryptor::new(&KEY, "name", &b"contents"[..]).read_to_end(&mut file).unwrap();
    file
});

fn decrypt(file: &[u8], piece: usize) -> Result<Vec<u8>, AgeError> {
    let (mut decryptor, mut plain) = (Decryptor::new(&KEY, Some("name")), Vec::new());
    for piece in file.chunks(piece) {
        plain.extend(decryptor.update(piece)?);
    }
    plain.extend(decryptor.finish()?);
    Ok(plain)
}

fuzz_target!(|data: &[u8]| {
    let whole = decrypt(data, usize::MAX);
    assert!(whole.is_err());
    assert_eq!(decrypt(data, 61), whole);

    if let [start, removed, inserted @ ..] = data {
        let start = usize::from(*start).min(VALID.len());
        let end = (start + usize::from(*removed)).min(VALID.len());
        let edited = [&VALID[..start], inserted, &VALID[end..]].concat();
        assert_eq!(decrypt(&edited, 61).is_ok(), edited == *VALID);
    }
    if let Ok(key) = RecoveryKey::parse(data) {
        let again = RecoveryKey::parse(key.to_file_text().as_bytes()).unwrap();
        assert_eq!(again.expose(), key.expose());
    }
    if let Ok(keys) = parse_credentials(data) {
        let token = keys.session_token.unwrap_or_default();
        let all = [keys.access_key_id, keys.secret_access_key, token].concat();
        assert!(all.bytes().all(|byte| byte.is_ascii_graphic()));
    }
});
