//! The repository and its S3 client, against a directory, moto and the `age` program.

mod client;
mod encryption;
mod key_files;
mod moto;
mod proxy;
mod targets;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

fn random_bytes(length: usize) -> Vec<u8> {
    // The period is prime, so that a misplaced chunk or part changes the contents.
    let mut block = vec![0; 4099];
    StdRng::seed_from_u64(rung_test_support::seed() + length as u64).fill_bytes(&mut block);
    let mut bytes = block.repeat(length / block.len() + 1);
    bytes.truncate(length);
    bytes
}

/// Fails after its bytes.
struct FailingReader(std::io::Cursor<Vec<u8>>);

impl FailingReader {
    fn after(length: usize) -> Box<Self> {
        Box::new(Self(std::io::Cursor::new(vec![1; length])))
    }
}

impl std::io::Read for FailingReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        match self.0.read(buffer)? {
            0 => Err(std::io::Error::other("the source broke")),
            count => Ok(count),
        }
    }
}
