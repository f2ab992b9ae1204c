//! Replaces the login that a Compose file declares with the app's own, at the start of a
//! connection. No byte beyond the handshake is read, so the caller can copy the rest.

mod amqp;
mod postgres;
mod redis;

use std::io;

use rung_bundle::manifest::project::Login;
use rung_proto::{InstanceId, Role};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The limit of one message of a handshake.
const MAX_BYTES: usize = 64 << 10;

pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The login that a store accepts.
pub struct Credentials<'a> {
    pub app: &'a str,
    pub instance: InstanceId,
    pub password: &'a str,
}

/// # Errors
/// When a connection fails, or a message is malformed. A wrong login is reported to the client.
pub async fn translate(
    role: Role,
    client: &mut dyn Stream,
    server: &mut dyn Stream,
    declared: &Login,
    actual: &Credentials<'_>,
) -> io::Result<()> {
    match role {
        Role::Db => postgres::translate(client, server, declared, actual).await,
        Role::Queue => amqp::translate(client, server, declared, actual).await,
        Role::Redis => redis::translate(client, server, declared, actual).await,
        _ => {
            // memcached has no login. The cache takes one as the value of the first `set`.
            let value = format!("{} {}", actual.app, actual.password);
            server
                .write_all(format!("set login 0 0 {}\r\n{value}\r\n", value.len()).as_bytes())
                .await?;
            (read_line(server).await? == b"STORED").then_some(()).ok_or_else(malformed)
        }
    }
}

fn is_password(declared: &Login, given: &[u8]) -> bool {
    // Hashes are compared in constant time.
    declared.password.as_ref().is_none_or(|it| blake3::hash(it.as_bytes()) == blake3::hash(given))
}

fn malformed() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

async fn read_bytes(stream: &mut dyn Stream, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = (length <= MAX_BYTES).then(|| vec![0; length]).ok_or_else(malformed)?;
    stream.read_exact(&mut bytes).await.map(|_| bytes)
}

async fn read_line(stream: &mut dyn Stream) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while line.len() < MAX_BYTES {
        match stream.read_u8().await? {
            b'\n' => return Ok(line.trim_ascii_end().to_vec()),
            byte => line.push(byte),
        }
    }
    Err(malformed())
}
