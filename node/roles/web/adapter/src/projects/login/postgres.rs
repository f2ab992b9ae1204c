//! PostgreSQL's startup. The password is requested as cleartext, on the container's own loopback.

use std::collections::BTreeMap;
use std::io;

use bytes::BytesMut;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Credentials, Login, Stream, is_password, malformed, read_bytes};

const CANCEL: u32 = 80_877_102;
const ENCRYPTION: [u32; 2] = [80_877_103, 80_877_104];
const CLEARTEXT: u32 = 3;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

pub(super) async fn translate(
    client: &mut dyn Stream,
    server: &mut dyn Stream,
    declared: &Login,
    actual: &Credentials<'_>,
) -> io::Result<()> {
    let mut startup = read_body(client).await?;
    while ENCRYPTION.contains(&split(&startup)?.0) {
        client.write_all(b"N").await?;
        startup = read_body(client).await?;
    }
    let (version, rest) = split(&startup)?;
    if version == CANCEL {
        return write(server, b"", &startup).await;
    }
    let words = Vec::from_iter(rest.split(|byte| *byte == 0));
    let mut parameters =
        BTreeMap::from_iter(words.as_chunks().0.iter().map(|[name, value]| (*name, *value)));
    parameters.remove(&b""[..]);
    let user = parameters.insert(b"user", actual.app.as_bytes()).unwrap_or_default();
    let database =
        parameters.insert(b"database", actual.app.as_bytes()).filter(|it| !it.is_empty());
    let mut password = Vec::new();
    if declared.password.is_some() {
        write(client, b"R", &CLEARTEXT.to_be_bytes()).await?;
        client.read_u8().await?;
        password = read_body(client).await?;
        password.pop();
    }
    if user != declared.user.as_bytes() || !is_password(declared, &password) {
        return refuse(client, server, "28P01", "password authentication failed").await;
    }
    if database.unwrap_or(user) != declared.name.as_bytes() {
        let message =
            format!("that database does not exist; this store has only {:?}", declared.name);
        return refuse(client, server, "3D000", &message).await;
    }
    let mut body = version.to_be_bytes().to_vec();
    body.extend(parameters.iter().flat_map(|(name, value)| [*name, b"\0", *value, b"\0"].concat()));
    body.push(0);
    write(server, b"", &body).await?;
    authenticate(client, server, actual.password).await
}

/// The client receives every message that is not a challenge.
async fn authenticate(
    client: &mut dyn Stream,
    server: &mut dyn Stream,
    password: &str,
) -> io::Result<()> {
    let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
    loop {
        let (tag, body) = (server.read_u8().await?, read_body(server).await?);
        let mut response = BytesMut::new();
        match (tag, split(&body)?) {
            (b'R', (CLEARTEXT, _)) => {
                frontend::password_message(password.as_bytes(), &mut response)?
            }
            (b'R', (SASL, _)) => {
                frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), &mut response)?
            }
            (b'R', (SASL_CONTINUE, data)) => {
                scram.update(data)?;
                frontend::sasl_response(scram.message(), &mut response)?;
            }
            (b'R', (SASL_FINAL, data)) => scram.finish(data)?,
            (b'R' | b'E', _) => return write(client, &[tag], &body).await,
            _ => write(client, &[tag], &body).await?,
        }
        server.write_all(&response).await?;
    }
}

async fn refuse(
    client: &mut dyn Stream,
    server: &mut dyn Stream,
    code: &str,
    message: &str,
) -> io::Result<()> {
    write(client, b"E", format!("SFATAL\0VFATAL\0C{code}\0M{message}\0\0").as_bytes()).await?;
    server.shutdown().await
}

fn split(body: &[u8]) -> io::Result<(u32, &[u8])> {
    body.split_first_chunk()
        .map(|(code, rest)| (u32::from_be_bytes(*code), rest))
        .ok_or_else(malformed)
}

async fn read_body(stream: &mut dyn Stream) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?.checked_sub(4).ok_or_else(malformed)?;
    read_bytes(stream, length as usize).await
}

async fn write(stream: &mut dyn Stream, tag: &[u8], body: &[u8]) -> io::Result<()> {
    stream.write_all(&[tag, &(body.len() as u32 + 4).to_be_bytes(), body].concat()).await
}
