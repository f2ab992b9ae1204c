//! One moto server for all tests of the process.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

pub struct Moto {
    pub address: SocketAddr,
    pub access_key_id: String,
    pub secret_access_key: String,
    /// A credentials file for an assumed role.
    pub temporary_credentials: String,
    /// Exits when this process does, because its standard input closes.
    _server: Child,
}

/// Reports a skip if moto is not installed.
pub fn moto() -> Option<&'static Moto> {
    static MOTO: OnceLock<Moto> = OnceLock::new();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let programs = root.join("../../../../target/test-clients/python/bin");
    if !programs.join("moto_server").exists() {
        rung_test_support::skip("moto is not installed; scripts/test.sh installs it");
        return None;
    }
    Some(MOTO.get_or_init(|| {
        let mut command = Command::new(programs.join("python"));
        command.arg(root.join("tests/repository/moto_server.py"));
        command.env_clear().env("AWS_EC2_METADATA_DISABLED", "true");
        let mut server = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(server.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let [port, id, secret, temporary] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            panic!("moto did not start: {line:?}");
        };
        Moto {
            address: SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap())),
            access_key_id: id.to_owned(),
            secret_access_key: secret.to_owned(),
            temporary_credentials: temporary.replace(',', "\n"),
            _server: server,
        }
    }))
}
