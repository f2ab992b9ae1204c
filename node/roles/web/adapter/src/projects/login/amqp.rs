//! AMQP's `connection.start-ok` and `connection.open`. A wrong login is passed on unchanged, so
//! that the server refuses it.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Credentials, Login, Stream, is_password, malformed, read_bytes};

// The class and the method.
const START_OK: &[u8] = &[0, 10, 0, 11];
const TUNE: &[u8] = &[0, 10, 0, 30];
const OPEN: &[u8] = &[0, 10, 0, 40];
const FRAME_END: u8 = 0xce;
// The sizes of lengths.
const SHORT: usize = 1;
const LONG: usize = 4;

pub(super) async fn translate(
    client: &mut dyn Stream,
    server: &mut dyn Stream,
    declared: &Login,
    actual: &Credentials<'_>,
) -> io::Result<()> {
    server.write_all(&read_bytes(client, 8).await?).await?;
    pass(server, client, |_| None).await?;
    pass(client, server, |method| start_ok(method, declared, actual)).await?;
    if !pass(server, client, |_| None).await?.starts_with(TUNE) {
        return Ok(());
    }
    let open = |method: &[u8]| {
        let rest = &mut method.strip_prefix(OPEN)?;
        (take(rest, SHORT)? == declared.name.as_bytes())
            .then(|| [OPEN, &field(actual.app.as_bytes(), SHORT), rest].concat())
    };
    while !pass(client, server, open).await?.starts_with(OPEN) {}
    Ok(())
}

/// Forwards one frame, and returns its payload.
async fn pass(
    from: &mut dyn Stream,
    to: &mut dyn Stream,
    rewrite: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> io::Result<Vec<u8>> {
    let (kind_and_channel, length) = (read_bytes(from, 3).await?, from.read_u32().await?);
    let payload = read_bytes(from, length as usize).await?;
    if from.read_u8().await? != FRAME_END {
        return Err(malformed());
    }
    let payload = rewrite(&payload).unwrap_or(payload);
    to.write_all(&[kind_and_channel, field(&payload, LONG), vec![FRAME_END]].concat()).await?;
    Ok(payload)
}

fn start_ok(method: &[u8], declared: &Login, actual: &Credentials<'_>) -> Option<Vec<u8>> {
    let rest = &mut method.strip_prefix(START_OK)?;
    let (properties, mechanism, response) =
        (take(rest, LONG)?, take(rest, SHORT)?, take(rest, LONG)?);
    let mut plain = response.split(|byte| *byte == 0).skip(1);
    let (user, password) = match mechanism {
        b"AMQPLAIN" => (entry(response, b"LOGIN")?, entry(response, b"PASSWORD")?),
        _ => (plain.next()?, plain.next()?),
    };
    // With the instance in the user's name, a draining worker receives no new jobs.
    let response = format!("\0{}+i{}\0{}", actual.app, actual.instance.0, actual.password);
    let fields =
        [field(properties, LONG), field(b"PLAIN", SHORT), field(response.as_bytes(), LONG)];
    (user == declared.user.as_bytes() && is_password(declared, password))
        .then(|| [START_OK, &fields.concat(), rest].concat())
}

/// The value of a key in a table of strings.
fn entry<'a>(mut table: &'a [u8], key: &[u8]) -> Option<&'a [u8]> {
    loop {
        let name = take(&mut table, SHORT)?;
        table = table.strip_prefix(b"S")?;
        let value = take(&mut table, LONG)?;
        if name == key {
            return Some(value);
        }
    }
}

fn take<'a>(bytes: &mut &'a [u8], width: usize) -> Option<&'a [u8]> {
    let length =
        bytes.split_off(..width)?.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
    bytes.split_off(..length)
}

fn field(value: &[u8], width: usize) -> Vec<u8> {
    [&(value.len() as u32).to_be_bytes()[LONG - width..], value].concat()
}
