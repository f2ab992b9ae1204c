//! How a client gets in: header, password, limits, virtual host.

use amq_protocol::protocol::{AMQPClass, connection};
use amq_protocol::types::parsing::parse_field_table;
use amq_protocol::types::{AMQPValue, FieldTable};
use bytes::Buf;

use super::encode::Output;
use super::frames::Frame;
use super::reply::{COMMAND_INVALID, NOT_ALLOWED, Refusal, SYNTAX_ERROR, UNEXPECTED_FRAME};
use super::stream::{Socket, WireError};

/// What a client begins with, and what it is answered if it speaks anything else.
const HEADER: &[u8; 8] = b"AMQP\0\0\x09\x01";
/// Channels of a connection.
pub const CHANNEL_MAX: u16 = 2047;
/// The size of frames that is offered, as by RabbitMQ.
pub const FRAME_MAX: u32 = 128 * 1024;
/// The smallest one that AMQP allows.
const FRAME_MIN: u32 = 4096;
/// Seconds between signs of life that are offered.
const HEARTBEAT: u16 = 60;
/// Whose ways ours are. Celery looks at both to learn what `basic.qos` means: since
/// version 4 RabbitMQ has no limit over all consumers of a channel, and we do.
const COMPATIBLE: (&str, &str) = ("RabbitMQ", "3.13.0");

/// What a client understands beyond AMQP 0-9-1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Capabilities {
    pub consumer_cancel_notify: bool,
    pub connection_blocked: bool,
    pub authentication_failure_close: bool,
}

/// A client that has told its name and was not let in yet.
#[derive(PartialEq, Eq, Debug)]
pub struct Stranger {
    pub user: String,
    pub password: Vec<u8>,
    pub capabilities: Capabilities,
}

/// What was agreed with a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Agreed {
    pub channel_max: u16,
    pub frame_max: usize,
    /// Seconds; zero for no signs of life.
    pub heartbeat: u16,
}

/// Reads the header and the login.
///
/// # Errors
/// When the client goes away, or speaks something else.
pub async fn greet(
    socket: &mut Socket,
    output: &mut Output,
) -> Result<Option<Stranger>, WireError> {
    if !header(socket).await? {
        output.raw(HEADER);
        socket.flush(output).await?;
        return Ok(None);
    }
    let start = connection::Start {
        version_major: 0,
        version_minor: 9,
        server_properties: server_properties(),
        mechanisms: "PLAIN AMQPLAIN".into(),
        locales: "en_US".into(),
    };
    output.method(0, AMQPClass::Connection(connection::AMQPMethod::Start(start)));
    socket.flush(output).await?;
    let start_ok = match method(socket).await? {
        connection::AMQPMethod::StartOk(start_ok) => start_ok,
        other => return Err(unexpected(other, "start-ok").into()),
    };
    let capabilities = capabilities(&start_ok.client_properties);
    let (user, password) = login(start_ok.mechanism.as_str(), start_ok.response.as_bytes())?;
    Ok(Some(Stranger { user, password, capabilities }))
}

/// Agrees on limits, and gives the virtual host that the client asks for.
///
/// # Errors
/// When the client goes away, or wants more than is offered.
pub async fn tune(socket: &mut Socket, output: &mut Output) -> Result<(Agreed, String), WireError> {
    let (channel_max, frame_max, heartbeat) = (CHANNEL_MAX, FRAME_MAX, HEARTBEAT);
    let tune = connection::Tune { channel_max, frame_max, heartbeat };
    output.method(0, AMQPClass::Connection(connection::AMQPMethod::Tune(tune)));
    socket.flush(output).await?;
    let agreed = match method(socket).await? {
        connection::AMQPMethod::TuneOk(tune_ok) => agree(&tune_ok)?,
        other => return Err(unexpected(other, "tune-ok").into()),
    };
    match method(socket).await? {
        connection::AMQPMethod::Open(open) => Ok((agreed, open.virtual_host.into())),
        other => Err(unexpected(other, "open").into()),
    }
}

pub fn open(output: &mut Output) {
    let open = connection::AMQPMethod::OpenOk(connection::OpenOk {});
    output.method(0, AMQPClass::Connection(open));
}

pub fn close_ok(output: &mut Output) {
    let close = connection::AMQPMethod::CloseOk(connection::CloseOk {});
    output.method(0, AMQPClass::Connection(close));
}

/// Whether the client begins as one of AMQP 0-9-1.
async fn header(socket: &mut Socket) -> Result<bool, WireError> {
    loop {
        let length = socket.input.len().min(HEADER.len());
        if socket.input[..length] != HEADER[..length] {
            return Ok(false);
        }
        if length == HEADER.len() {
            socket.input.advance(length);
            return Ok(true);
        }
        socket.read().await?;
    }
}

async fn method(socket: &mut Socket) -> Result<connection::AMQPMethod, WireError> {
    loop {
        match socket.frame().await? {
            Frame::Method(0, AMQPClass::Connection(method)) => return Ok(method),
            Frame::Heartbeat => {}
            Frame::Method(_, method) => {
                let why = "the connection is not open yet";
                return Err(Refusal::new(COMMAND_INVALID, why).to(&method).into());
            }
            Frame::Header(..) | Frame::Body(..) => {
                return Err(Refusal::new(
                    UNEXPECTED_FRAME,
                    "received a message before connection.open",
                )
                .into());
            }
        }
    }
}

fn unexpected(method: connection::AMQPMethod, expected: &str) -> Refusal {
    let why = format!("expected connection.{expected}");
    Refusal::new(COMMAND_INVALID, why).to(&AMQPClass::Connection(method))
}

fn agree(tune: &connection::TuneOk) -> Result<Agreed, Refusal> {
    let refuse = |what, asked: u32, limit: u32| {
        let why = format!("{what} of {asked} is out of range; the server offered {limit}");
        let method = AMQPClass::Connection(connection::AMQPMethod::TuneOk(tune.clone()));
        Err(Refusal::new(NOT_ALLOWED, why).to(&method))
    };
    let frame_max = if tune.frame_max == 0 { FRAME_MAX } else { tune.frame_max };
    let channel_max = if tune.channel_max == 0 { CHANNEL_MAX } else { tune.channel_max };
    if !(FRAME_MIN..=FRAME_MAX).contains(&frame_max) {
        return refuse("a frame_max", frame_max, FRAME_MAX);
    }
    if channel_max > CHANNEL_MAX {
        return refuse("a channel_max", channel_max.into(), CHANNEL_MAX.into());
    }
    Ok(Agreed { channel_max, frame_max: frame_max as usize, heartbeat: tune.heartbeat })
}

fn server_properties() -> FieldTable {
    let capabilities = [
        "publisher_confirms",
        "exchange_exchange_bindings",
        "basic.nack",
        "consumer_cancel_notify",
        "connection.blocked",
        "consumer_priorities",
        "authentication_failure_close",
        "per_consumer_qos",
        "direct_reply_to",
    ];
    let mut can = FieldTable::default();
    for capability in capabilities {
        can.insert(capability.into(), AMQPValue::Boolean(true));
    }
    let text = |text: &str| AMQPValue::LongString(text.into());
    let mut properties = FieldTable::default();
    properties.insert("capabilities".into(), AMQPValue::FieldTable(can));
    properties.insert("product".into(), text(COMPATIBLE.0));
    properties.insert("version".into(), text(COMPATIBLE.1));
    properties.insert("platform".into(), text(concat!("Rung ", env!("CARGO_PKG_VERSION"))));
    properties
}

fn capabilities(properties: &FieldTable) -> Capabilities {
    let table = match properties.inner().get("capabilities") {
        Some(AMQPValue::FieldTable(table)) => table,
        _ => return Capabilities::default(),
    };
    let has = |name| matches!(table.inner().get(name), Some(AMQPValue::Boolean(true)));
    Capabilities {
        consumer_cancel_notify: has("consumer_cancel_notify"),
        connection_blocked: has("connection.blocked"),
        authentication_failure_close: has("authentication_failure_close"),
    }
}

/// Reads user and password from the answer to either mechanism.
pub fn login(mechanism: &str, response: &[u8]) -> Result<(String, Vec<u8>), Refusal> {
    let malformed = || Refusal::new(SYNTAX_ERROR, format!("the {mechanism} response is malformed"));
    let (user, password) = match mechanism {
        "PLAIN" => {
            let mut parts = response.splitn(3, |byte| *byte == 0);
            let (Some(_), Some(user), Some(password)) = (parts.next(), parts.next(), parts.next())
            else {
                return Err(malformed());
            };
            (user.to_vec(), password.to_vec())
        }
        "AMQPLAIN" => {
            // A table without its length.
            let table = [&(response.len() as u32).to_be_bytes()[..], response].concat();
            let (_, table) = parse_field_table(&table[..]).map_err(|_| malformed())?;
            let text = |name| match table.inner().get(name) {
                Some(AMQPValue::LongString(text)) => Some(text.as_bytes().to_vec()),
                _ => None,
            };
            (text("LOGIN").ok_or_else(malformed)?, text("PASSWORD").ok_or_else(malformed)?)
        }
        other => {
            let why = format!("the mechanism {other} is not supported; use PLAIN or AMQPLAIN");
            return Err(Refusal::new(NOT_ALLOWED, why));
        }
    };
    Ok((String::from_utf8(user).map_err(|_| malformed())?, password))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_mechanisms_tell_user_and_password() {
        let login_of = |user: &str, password: &str| (user.to_owned(), password.as_bytes().to_vec());
        assert_eq!(login("PLAIN", b"\0app\0p\0w"), Ok(login_of("app", "p\0w")));
        let amqplain = b"\x05LOGINS\0\0\0\x03app\x08PASSWORDS\0\0\0\x02pw";
        assert_eq!(login("AMQPLAIN", amqplain), Ok(login_of("app", "pw")));
        assert_eq!(login("PLAIN", b"app").unwrap_err().code, SYNTAX_ERROR);
        assert_eq!(login("AMQPLAIN", b"\x05LOGIN").unwrap_err().code, SYNTAX_ERROR);
        assert_eq!(login("EXTERNAL", b"").unwrap_err().code, NOT_ALLOWED);
    }

    #[test]
    fn a_client_may_want_less_than_is_offered_and_not_more() {
        let agree = |channel_max, frame_max| {
            agree(&connection::TuneOk { channel_max, frame_max, heartbeat: 0 })
        };
        let agreed = |channel_max, frame_max| Agreed { channel_max, frame_max, heartbeat: 0 };
        assert_eq!(agree(0, 0), Ok(agreed(CHANNEL_MAX, FRAME_MAX as usize)));
        assert_eq!(agree(10, 4096), Ok(agreed(10, 4096)));
        assert_eq!(agree(0, 100).unwrap_err().code, NOT_ALLOWED);
        assert_eq!(agree(u16::MAX, 0).unwrap_err().code, NOT_ALLOWED);
    }
}
