//! How a client's session on a server begins, and goes on with another server.

use std::io;

use bytes::BytesMut;
use rung_postgres::Connection;
use rung_postgres::wire::{CancelKey, HEADER, Startup, error_code, header};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::protocol::answers::Answers;
use crate::protocol::catalog::CatalogCache;
use crate::protocol::classifier::{Effects, Tie};
use crate::protocol::link::Link;
use crate::protocol::memory::Memory;
use crate::protocol::reads::Reason;
use crate::protocol::relay::Relay;

/// What a server says before a session begins is shorter, in bytes.
const MAX_GREETING: usize = 1024 * 1024;
/// The code of a server that cannot take sessions now.
const NOT_YET: &[u8] = b"57P03";

/// How a server answered somebody who wants a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Begun {
    /// The response to the login, without BackendKeyData and ReadyForQuery.
    Ready { greeting: BytesMut, key: Option<CancelKey> },
    /// The server's error, as a message.
    Refused(BytesMut),
    /// It is starting or ending, and will take sessions again.
    NotYet,
}

/// Begins a session.
///
/// # Errors
/// When the server goes away, or speaks another language.
pub async fn log_in<S>(server: &mut S, startup: &Startup) -> io::Result<Begun>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    server.write_all(&startup.encode()).await?;
    server.flush().await?;
    let (mut input, mut greeting, mut key) = (BytesMut::new(), BytesMut::new(), None);
    loop {
        let message = message(server, &mut input).await?;
        match message[0] {
            b'E' if error_code(&message[HEADER..]) == Some(NOT_YET) => return Ok(Begun::NotYet),
            b'E' => return Ok(Begun::Refused(message)),
            b'K' => key = CancelKey::decode(&message[HEADER..]),
            b'Z' if !input.is_empty() => return Err(strange()),
            b'Z' => return Ok(Begun::Ready { greeting, key }),
            _ => greeting.extend_from_slice(&message),
        }
        if greeting.len() > MAX_GREETING {
            return Err(strange());
        }
    }
}

/// Makes a session that has just begun what another one was. Returns why that is impossible,
/// if it is.
///
/// # Errors
/// When the server goes away.
pub async fn go_on<S>(server: &mut S, greeting: &[u8], former: &Relay) -> io::Result<Option<Tie>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut new = Memory::default();
    Answers::default().take(greeting, &mut new).map_err(|_| strange())?;
    let parts = former.memory().to_say(&new);
    for (said, must) in parts {
        if exchange(server, &said).await?.iter().any(|message| message[0] == b'E') && must {
            return Ok(Some(Tie::Statement));
        }
    }
    let Some(describe) = former.memory().describe_statements() else { return Ok(None) };
    let descriptions = exchange_for(server, &describe, b"T").await?;
    Ok((!former.memory().has_columns(&descriptions)).then_some(Tie::Statement))
}

/// Whether the former session has run no code that may have changed its state. The new server,
/// whose session is idle, has the former one's catalog.
///
/// # Errors
/// When the catalog cannot be read.
pub async fn may_move(
    server: &mut Connection,
    cache: &CatalogCache,
    former: &Relay,
) -> Result<bool, Reason> {
    if !former.memory().has_executed() {
        return Ok(true);
    }
    let catalog = cache.check(&mut Link::new(server), None).await?;
    Ok(!former.memory().may_have(Effects::SESSION, &catalog))
}

/// Sends a request and returns the rows and errors of its response.
async fn exchange<S>(server: &mut S, request: &[u8]) -> io::Result<Vec<BytesMut>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    exchange_for(server, request, b"DE").await
}

/// Sends a request and returns the messages of these kinds in its response.
async fn exchange_for<S>(server: &mut S, request: &[u8], kinds: &[u8]) -> io::Result<Vec<BytesMut>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    server.write_all(request).await?;
    server.flush().await?;
    let (mut input, mut response) = (BytesMut::new(), Vec::new());
    loop {
        let message = message(server, &mut input).await?;
        match message[0] {
            b'Z' => return Ok(response),
            kind if kinds.contains(&kind) => response.push(message),
            _ => {}
        }
    }
}

fn strange() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "unexpected message from the server")
}

/// The next message, with its header.
async fn message<S>(server: &mut S, input: &mut BytesMut) -> io::Result<BytesMut>
where
    S: AsyncRead + Unpin,
{
    loop {
        if let Some((_, body)) = header(input).map_err(|_| strange())? {
            if body > MAX_GREETING {
                return Err(strange());
            }
            if input.len() >= HEADER + body {
                return Ok(input.split_to(HEADER + body));
            }
        }
        if server.read_buf(input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    const READY: &[u8] = b"Z\0\0\0\x05I";

    fn startup() -> Startup {
        Startup { user: "u".into(), database: "d".into(), settings: Vec::new() }
    }

    async fn read(stream: &mut DuplexStream, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).await.unwrap();
        bytes
    }

    #[tokio::test]
    async fn the_greeting_omits_the_servers_cancel_key() {
        let (mut node, mut server) = duplex(1024);
        let answers = async {
            read(&mut server, startup().encode().len()).await;
            let messages: [&[u8]; 3] =
                [b"R\0\0\0\x08\0\0\0\0", b"K\0\0\0\x0c\0\0\0\x01\0\0\0\x02", READY];
            server.write_all(&messages.concat()).await.unwrap();
        };
        let startup = startup();
        let (begun, ()) = tokio::join!(log_in(&mut node, &startup), answers);
        let Begun::Ready { greeting, key } = begun.unwrap() else { panic!("it was refused") };
        assert_eq!(key, Some(CancelKey { process: 1, secret: 2 }));
        assert_eq!(greeting[..], *b"R\0\0\0\x08\0\0\0\0");
    }

    #[tokio::test]
    async fn a_session_goes_on_with_what_another_one_had() {
        let former = Relay::default();
        former.memory().note(b'S', b"TimeZone\0UTC\0");
        for (answer, expected) in
            [(&b"C\0\0\0\x04"[..], None), (b"E\0\0\0\x05\0", Some(Tie::Statement))]
        {
            let (mut node, mut server) = duplex(1024);
            let answers = async {
                let expected = b"SELECT set_config('TimeZone', 'UTC', false);\n\0";
                let said = read(&mut server, HEADER + expected.len()).await;
                assert_eq!(said[HEADER..], expected[..]);
                server.write_all(&[answer, READY].concat()).await.unwrap();
            };
            let (went_well, ()) = tokio::join!(go_on(&mut node, READY, &former), answers);
            assert_eq!(went_well.unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn a_refusal_is_the_clients_to_read_and_nonsense_is_an_error() {
        let said: [(&[u8], bool); 3] =
            [(b"E\0\0\0\x05\0", true), (b"E\0\0\0\x01", false), (b"HTTP/", false)];
        for (said, expected) in said {
            let (mut node, mut server) = duplex(1024);
            server.write_all(said).await.unwrap();
            let begun = log_in(&mut node, &startup()).await;
            assert_eq!(matches!(begun, Ok(Begun::Refused(_))), expected, "{said:?}");
        }
    }
}
