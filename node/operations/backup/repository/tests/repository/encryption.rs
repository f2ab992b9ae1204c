//! The `age` format.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Command;

use rung_repository::RecoveryKey;
use rung_repository::age::{AgeError, Decryptor, Encryptor};

use crate::random_bytes;

const CHUNK: usize = 64 << 10;
const SIZES: [usize; 8] =
    [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK - 1, 2 * CHUNK, 2 * CHUNK + 1];

fn encrypt(key: &RecoveryKey, plain: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    Encryptor::new(key, "name", plain).read_to_end(&mut file).unwrap();
    file
}

fn decrypt(
    key: &RecoveryKey,
    name: Option<&str>,
    file: &[u8],
    piece: usize,
) -> Result<Vec<u8>, AgeError> {
    let (mut decryptor, mut plain) = (Decryptor::new(key, name), Vec::new());
    for piece in file.chunks(piece) {
        plain.extend(decryptor.update(piece)?);
    }
    plain.extend(decryptor.finish()?);
    Ok(plain)
}

#[test]
fn files_round_trip_at_the_chunk_edges_however_they_are_split() {
    let key = RecoveryKey::generate();
    for plain in SIZES.map(random_bytes) {
        let file = encrypt(&key, &plain);
        for piece in [7, CHUNK + 16, usize::MAX] {
            assert!(decrypt(&key, Some("name"), &file, piece).unwrap() == plain, "{}", plain.len());
        }
    }
}

#[test]
fn every_change_is_detected() {
    let key = RecoveryKey::generate();
    let open = |file: &[u8]| decrypt(&key, Some("name"), file, usize::MAX);
    let file = encrypt(&key, b"contents");
    for index in 0..file.len() {
        assert!(open(&file[..index]).is_err(), "cut at {index}");
        let mut flipped = file.clone();
        flipped[index] ^= 1 << (index % 8);
        assert!(open(&flipped).is_err(), "flipped at {index}");
    }
    assert_eq!(open(&[&file[..], b"x"].concat()), Err(AgeError::Corrupt));
    assert_eq!(decrypt(&key, Some("other"), &file, 99), Err(AgeError::Forged));
    assert_eq!(decrypt(&RecoveryKey::generate(), Some("name"), &file, 99), Err(AgeError::WrongKey));
    assert_eq!(open(&[&file[..22], &[b'a'; 20_000]].concat()), Err(AgeError::Format));

    let file = encrypt(&key, &random_bytes(3 * CHUNK));
    let (header, payload) = file.split_at(file.len() - 3 * (CHUNK + 16));
    let [a, b, c] = payload.chunks(CHUNK + 16).collect::<Vec<_>>()[..] else { unreachable!() };
    for parts in [&[header, a, b][..], &[header, b, a, c], &[header, a, c], &[header]] {
        assert_eq!(open(&parts.concat()), Err(AgeError::Corrupt));
    }
}

fn run(folder: &Path, line: &str) -> Vec<u8> {
    let (program, arguments) = line.split_once(' ').unwrap();
    let mut command = Command::new(program);
    let output = command.args(arguments.split(' ')).current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[test]
fn the_age_program_and_rung_read_each_others_files_and_keys() {
    if Command::new("age").arg("--version").output().is_err() {
        return rung_test_support::skip("age is not installed; scripts/test.sh installs it");
    }
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for key_file in [run(folder, "age-keygen --"), RecoveryKey::generate().to_file_text().into()] {
        fs::write(folder.join("key"), &key_file).unwrap();
        let key = RecoveryKey::parse(&key_file).unwrap();
        assert_eq!(run(folder, "age-keygen -y key").trim_ascii(), key.recipient().as_bytes());
        let recipients =
            format!("-r {} -r {}", RecoveryKey::generate().recipient(), key.recipient());
        for plain in SIZES.map(random_bytes) {
            fs::write(folder.join("ours"), encrypt(&key, &plain)).unwrap();
            assert!(run(folder, "age -d -i key ours") == plain, "{}", plain.len());
            fs::write(folder.join("plain"), &plain).unwrap();
            let theirs = run(folder, &format!("age {recipients} plain"));
            assert!(decrypt(&key, None, &theirs, 1000).unwrap() == plain, "{}", plain.len());
            // The public key alone is not enough to write a backup object.
            assert_eq!(decrypt(&key, Some("name"), &theirs, 1000), Err(AgeError::Forged));
        }
    }
}
