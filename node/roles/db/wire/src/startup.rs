//! From the first byte to the choice of an engine: encryption, who it is, settings.

use std::sync::Arc;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use rung_scram::{Binding, Exchange, MECHANISM, MECHANISM_PLUS, ScramVerifier};
use rung_sql_common::{SqlError, SqlState};
use tokio::net::TcpStream;

use crate::encode;
use crate::frontend::{First, HEADER, ProtocolError};
use crate::port::{FurtherLogin, Place, Port, UserRecord};
use crate::statistics::count;
use crate::stream::{WireError, WireStream};
use crate::tls::PROTOCOL;

/// The longest message of SASL, in bytes.
const MAX_SASL: usize = 4096;

/// The purpose of a connection.
pub enum Request {
    Session(Login),
    Cancel {
        process: i32,
        secret: i32,
    },
    /// The client must receive this error.
    Denied(SqlError),
}

/// An authenticated client that may use its database.
pub struct Login {
    pub user: Arc<UserRecord>,
    /// Present unless it is the database's owner.
    pub further: Option<FurtherLogin>,
    pub database: String,
    pub settings: Vec<(String, String)>,
    /// Its place among the connections, given back when dropped.
    pub place: Place,
}

/// A session that an engine has begun. It serves the connection once the greeting is sent.
pub type Admitted = Box<dyn FnOnce(WireStream) -> BoxFuture<'static, ()> + Send>;

/// Why there is no session.
pub enum Refused {
    /// The server's own message.
    ByServer(BytesMut),
    ByNode(SqlError),
}

/// What a client says of itself.
#[derive(Debug, Default, PartialEq, Eq)]
struct Wishes {
    user: String,
    database: String,
    settings: Vec<(String, String)>,
    /// Options of a newer protocol.
    unknown: Vec<String>,
}

/// The first byte of a TLS handshake. No message of the protocol begins with it,
/// since it would be of 369 million bytes.
const TLS_HANDSHAKE: u8 = 0x16;

/// Negotiates TLS, reads the first message and authenticates the client.
///
/// # Errors
/// The client disconnected or violated the protocol.
pub async fn start(
    port: &Arc<Port>,
    stream: TcpStream,
    require_tls: bool,
) -> Result<(WireStream, Request), WireError> {
    let mut entrance = Entrance::of(port, stream).await?;
    let mut asked = 0;
    loop {
        let first = entrance.wire.first().await?;
        let first = First::parse(&first)?;
        match first {
            First::Tls | First::Gss if asked >= 2 || entrance.wire.is_tls() => {
                return Err(ProtocolError::Startup("repeated encryption request").into());
            }
            First::Tls if port.tls.load().is_some() => entrance = entrance.encrypt(port).await?,
            First::Tls | First::Gss => {
                asked += 1;
                entrance.wire.output.extend_from_slice(b"N");
                entrance.wire.flush().await?;
            }
            First::Cancel { process, secret } => {
                // Also in the clear: libpq before 17 never encrypts it.
                return Ok((entrance.wire, Request::Cancel { process, secret }));
            }
            First::Startup { minor, parameters } => {
                let admitted = match wishes(&parameters) {
                    Ok(_) if require_tls && !entrance.wire.is_tls() => Err(unencrypted()),
                    Ok(wishes) => admit(port, &mut entrance, minor, wishes).await?,
                    Err(error) => Err(error),
                };
                return Ok((
                    entrance.wire,
                    admitted.map_or_else(Request::Denied, Request::Session),
                ));
            }
        }
    }
}

fn unencrypted() -> SqlError {
    SqlError::new(
        SqlState::INVALID_AUTHORIZATION,
        "connections without encryption are not accepted at this address",
    )
    .hint("connect with sslmode=require, or with the file of `ctl db url --ca` and verify-full")
}

/// A client at the door.
struct Entrance {
    wire: WireStream,
    /// What the connection's certificate is known by, where channels can be bound to
    /// it.
    end_point: Option<Vec<u8>>,
}

impl Entrance {
    /// Looks whether the client begins with TLS, without having asked for it.
    async fn of(port: &Port, stream: TcpStream) -> Result<Self, WireError> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 1 && first[0] == TLS_HANDSHAKE {
            let entrance = Self::handshake(port, stream).await?;
            // Another protocol within TLS may have been meant for another server.
            if entrance.wire.protocol() == Some(PROTOCOL) {
                return Ok(entrance);
            }
            return Err(ProtocolError::Startup("direct TLS requires ALPN postgresql").into());
        }
        let wire = WireStream::plain(stream, port.config.limits.slow_client);
        Ok(Self { wire, end_point: None })
    }

    async fn encrypt(self, port: &Port) -> Result<Self, WireError> {
        Self::handshake(port, self.wire.agree_to_tls().await?).await
    }

    async fn handshake(port: &Port, stream: TcpStream) -> Result<Self, WireError> {
        let tls = port.tls.load_full().ok_or(ProtocolError::Startup("TLS is not offered"))?;
        let stream = tls.acceptor.accept(stream).await?;
        let wire = WireStream::tls(stream, port.config.limits.slow_client);
        Ok(Self { wire, end_point: tls.end_point.clone() })
    }
}

/// Reads the parameters of the first message.
fn wishes(parameters: &[(&str, &str)]) -> Result<Wishes, SqlError> {
    let mut wishes = Wishes::default();
    for (name, value) in parameters {
        match *name {
            "user" => (*value).clone_into(&mut wishes.user),
            "database" => (*value).clone_into(&mut wishes.database),
            "options" => wishes.settings.extend(options(value)?),
            "replication" if matches!(*value, "false" | "off" | "no" | "0") => {}
            "replication" => {
                return Err(SqlError::not_supported(
                    "PostgreSQL's replication protocol",
                    "use ctl to manage replicas and backups",
                ));
            }
            name if name.starts_with("_pq_.") => wishes.unknown.push(name.to_owned()),
            name => wishes.settings.push((name.to_owned(), (*value).to_owned())),
        }
    }
    if wishes.user.is_empty() {
        return Err(SqlError::new(
            SqlState::INVALID_AUTHORIZATION,
            "no PostgreSQL user name specified in startup packet",
        ));
    }
    if wishes.database.is_empty() {
        wishes.database.clone_from(&wishes.user);
    }
    Ok(wishes)
}

/// Reads `-c name=value` and `--name=value`, with `\` before a blank within.
fn options(text: &str) -> Result<Vec<(String, String)>, SqlError> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => word.extend(characters.next()),
            blank if blank.is_ascii_whitespace() => {
                if !word.is_empty() {
                    words.push(std::mem::take(&mut word));
                }
            }
            other => word.push(other),
        }
    }
    if !word.is_empty() {
        words.push(word);
    }
    let mut settings = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let setting = match word.strip_prefix("--") {
            Some(setting) => setting.to_owned(),
            None => match word.strip_prefix("-c") {
                Some("") => words.next().unwrap_or_default(),
                Some(setting) => setting.to_owned(),
                None => word.clone(),
            },
        };
        let Some((name, value)) = setting.split_once('=').filter(|_| word.starts_with('-')) else {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                format!("invalid command-line argument for server process: {word}"),
            )
            .hint("options have the form -c name=value"));
        };
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(settings)
}

/// Authenticates and authorizes the client. The inner error is the client's to know.
async fn admit(
    port: &Arc<Port>,
    entrance: &mut Entrance,
    minor: u16,
    wishes: Wishes,
) -> Result<Result<Login, SqlError>, WireError> {
    if minor > 0 || !wishes.unknown.is_empty() {
        let unknown: Vec<&str> = wishes.unknown.iter().map(String::as_str).collect();
        encode::negotiate_protocol(&mut entrance.wire.output, &unknown);
    }
    let further = port.further_login(&wishes.database, &wishes.user);
    let user = further.as_ref().map(|it| Arc::clone(&it.user));
    let user = user.or_else(|| port.logins.load().get(&wishes.user).cloned());
    let authenticated = authenticate(port, entrance, &wishes.user, user).await?;
    let user = match authenticated {
        Ok(user) => user,
        Err(error) => {
            count(&port.statistics.counters.logins_failed);
            return Ok(Err(error));
        }
    };
    // Only now, so that strangers take no places of those who may connect.
    let Some(place) = port.place(if further.is_some() { &wishes.database } else { &user.name })
    else {
        count(&port.statistics.counters.connections_refused);
        let message = "sorry, too many clients already";
        return Ok(Err(SqlError::new(SqlState::TOO_MANY_CONNECTIONS, message)));
    };
    if further.is_some() {
        place.assign_to(&user.name);
    }
    if !user.may_use(&wishes.database) {
        let what = format!("permission denied for database \"{}\"", wishes.database);
        return Ok(Err(SqlError::new(SqlState::INSUFFICIENT_PRIVILEGE, what)));
    }
    if port.is_locked_out(&wishes.database, &user.name) {
        let what = format!("database \"{}\" has an unfinished import", wishes.database);
        let hint = "until `ctl db import --finish`, only read-only logins can connect";
        return Ok(Err(SqlError::new(SqlState::CANNOT_CONNECT_NOW, what).hint(hint)));
    }
    Ok(Ok(Login { user, further, database: wishes.database, settings: wishes.settings, place }))
}

/// Lets the client prove that it knows the user's password.
async fn authenticate(
    port: &Port,
    entrance: &mut Entrance,
    name: &str,
    user: Option<Arc<UserRecord>>,
) -> Result<Result<Arc<UserRecord>, SqlError>, WireError> {
    let verifier = match &user {
        Some(user) => user.verifier.clone(),
        None => ScramVerifier::impossible(name, &port.secret),
    };
    let Entrance { wire, end_point } = entrance;
    let offered = match end_point {
        Some(_) => &[MECHANISM_PLUS, MECHANISM][..],
        None => &[MECHANISM],
    };
    encode::authentication_sasl(&mut wire.output, offered);
    wire.flush().await?;
    let first = sasl(wire).await?;
    let Some((binding, first)) = initial_response(&first, end_point.as_deref()) else {
        return Ok(Err(malformed()));
    };
    let (exchange, answer) = match Exchange::begin(verifier, binding, first) {
        Ok(begun) => begun,
        Err(_) => return Ok(Err(malformed())),
    };
    encode::authentication_sasl_continue(&mut wire.output, &answer);
    wire.flush().await?;
    let last = sasl(wire).await?;
    match (exchange.finish(&last), user) {
        (Ok(proof), Some(user)) => {
            encode::authentication_sasl_final(&mut wire.output, &proof);
            Ok(Ok(user))
        }
        _ => Ok(Err(SqlError::new(
            SqlState::INVALID_PASSWORD,
            format!("password authentication failed for user \"{name}\""),
        ))),
    }
}

/// A message of SASL.
async fn sasl(wire: &mut WireStream) -> Result<BytesMut, WireError> {
    let header = wire.header().await?;
    if header.kind != b'p' || header.body > MAX_SASL {
        let what = "expected a SASL message";
        return Err(ProtocolError::Startup(what).into());
    }
    debug_assert!(header.body + HEADER <= MAX_SASL + HEADER);
    wire.body(header).await
}

/// The mechanism that the client chose of those that were offered, as what it is
/// bound to, and the data of the first message.
fn initial_response<'a>(
    message: &'a [u8],
    end_point: Option<&'a [u8]>,
) -> Option<(Binding<'a>, &'a [u8])> {
    let end = message.iter().position(|byte| *byte == 0)?;
    let (mechanism, rest) = (&message[..end], &message[end + 1..]);
    let binding = match (std::str::from_utf8(mechanism).ok()?, end_point) {
        (MECHANISM_PLUS, Some(hash)) => Binding::EndPoint(hash),
        (MECHANISM, Some(_)) => Binding::Declined,
        (MECHANISM, None) => Binding::Unavailable,
        _ => return None,
    };
    let (length, data) = rest.split_at_checked(4)?;
    let length = i32::from_be_bytes(length.try_into().ok()?);
    (usize::try_from(length) == Ok(data.len())).then_some((binding, data))
}

/// Reads bytes as each part of the first messages.
pub(super) fn parse_any(bytes: &[u8]) {
    if let Some((_, data)) = initial_response(bytes, Some(b"hash")) {
        assert!(data.len() <= bytes.len());
    }
    if let Ok(First::Startup { parameters, .. }) = First::parse(bytes) {
        let _ = wishes(&parameters);
    }
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _ = options(text);
    }
}

fn malformed() -> SqlError {
    SqlError::new(SqlState::PROTOCOL_VIOLATION, "malformed SCRAM message")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_postgresql_reads_them() {
        let read = options(r"-c a.b=1 --search-path=x\ y  -cstatement_timeout=5s").unwrap();
        let expected = [("a.b", "1"), ("search_path", "x y"), ("statement_timeout", "5s")];
        assert_eq!(read, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert!(options("junk").is_err());
        assert!(options("-c").is_err());
    }

    #[test]
    fn only_a_mechanism_that_was_offered_is_taken() {
        let read = |message, end_point| initial_response(message, end_point);
        let plain = b"SCRAM-SHA-256\0\0\0\0\x02ab";
        assert_eq!(read(plain, None), Some((Binding::Unavailable, &b"ab"[..])));
        assert_eq!(read(plain, Some(b"h")), Some((Binding::Declined, &b"ab"[..])));
        let plus = b"SCRAM-SHA-256-PLUS\0\0\0\0\x02ab";
        assert_eq!(read(plus, Some(b"h")), Some((Binding::EndPoint(b"h"), &b"ab"[..])));
        assert_eq!(read(plus, None), None);
        for wrong in [&b""[..], b"SCRAM-SHA-256", b"MD5\0\0\0\0\0", b"SCRAM-SHA-256\0\0\0\0\x03ab"]
        {
            assert_eq!(read(wrong, None), None);
        }
    }

    #[test]
    fn the_database_is_named_as_the_user_unless_said() {
        let read = wishes(&[("user", "app"), ("application_name", "x")]).unwrap();
        assert_eq!(read.database, "app");
        assert!(wishes(&[("database", "app")]).is_err());
        assert!(wishes(&[("user", "app"), ("replication", "database")]).is_err());
    }
}
