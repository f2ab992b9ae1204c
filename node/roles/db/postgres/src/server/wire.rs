//! PostgreSQL's protocol, as far as a node takes part in it between a client and a server.

use bytes::{BufMut, BytesMut};

/// Version 3.0 of the protocol.
pub const PROTOCOL: i32 = 196_608;
/// What a request to cancel begins with in place of a version.
pub const CANCEL: i32 = 80_877_102;
/// The kind of a message and its length.
pub const HEADER: usize = 5;

/// Who comes to a server, and with which settings.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Startup {
    pub user: String,
    pub database: String,
    pub settings: Vec<(String, String)>,
}

/// A setting whose name the server would read as a key of the protocol.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("unrecognized configuration parameter \"{0}\"")]
pub struct ReservedSetting(String);

impl Startup {
    /// The startup message has one list for the login and the settings, and the last value of a
    /// key wins.
    ///
    /// # Errors
    /// When a setting could change the login or end that list.
    pub fn new(
        user: String,
        database: String,
        settings: Vec<(String, String)>,
    ) -> Result<Self, ReservedSetting> {
        for (name, _) in &settings {
            let lower = name.to_ascii_lowercase();
            let is_key = ["", "user", "database", "replication", "options"].contains(&&*lower);
            if is_key || lower.starts_with("_pq_.") {
                return Err(ReservedSetting(name.clone()));
            }
        }
        Ok(Self { user, database, settings })
    }

    pub fn encode(&self) -> BytesMut {
        let mut message = BytesMut::new();
        message.put_i32(0);
        message.put_i32(PROTOCOL);
        let named = [("user", &self.user), ("database", &self.database)];
        let settings = self.settings.iter().map(|(name, value)| (name.as_str(), value));
        for (name, value) in named.into_iter().chain(settings) {
            for text in [name, value] {
                message.extend_from_slice(text.as_bytes());
                message.put_u8(0);
            }
        }
        message.put_u8(0);
        let length = message.len() as u32;
        message[..4].copy_from_slice(&length.to_be_bytes());
        message
    }
}

/// What a server gives a session, so that others can cancel its statements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CancelKey {
    pub process: i32,
    pub secret: i32,
}

impl CancelKey {
    /// From the body of BackendKeyData.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let (process, secret) = body.split_at_checked(4)?;
        let number = |bytes: &[u8]| Some(i32::from_be_bytes(bytes.try_into().ok()?));
        Some(Self { process: number(process)?, secret: number(secret)? })
    }

    /// As BackendKeyData.
    pub fn encode(self, message: &mut BytesMut) {
        message.put_u8(b'K');
        message.put_i32(12);
        message.put_i32(self.process);
        message.put_i32(self.secret);
    }

    /// The request that cancels.
    pub fn request(self) -> BytesMut {
        let mut message = BytesMut::new();
        for number in [16, CANCEL, self.process, self.secret] {
            message.put_i32(number);
        }
        message
    }
}

/// The kind and the length of the body of the first message, once its header is there.
///
/// # Errors
/// When there is no such length.
pub fn header(bytes: &[u8]) -> Result<Option<(u8, usize)>, Malformed> {
    let Some(header) = bytes.first_chunk::<HEADER>() else { return Ok(None) };
    let [kind, length @ ..] = *header;
    let body = i32::from_be_bytes(length).checked_sub(4).ok_or(Malformed)?;
    Ok(Some((kind, usize::try_from(body).map_err(|_| Malformed)?)))
}

/// The complete messages at the start of the bytes: each kind, and the message with its header.
pub fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (kind, length) = header(bytes).ok()??;
        Some((kind, bytes.split_off(..HEADER + length)?))
    })
}

/// Whether the bytes are exactly one request: a Query, or messages up to a Sync.
pub fn is_one_request(mut bytes: &[u8]) -> bool {
    while let Ok(Some((kind, length))) = header(bytes) {
        let Some(rest) = bytes.get(HEADER + length..) else { break };
        if b"QSF".contains(&kind) {
            return rest.is_empty();
        }
        bytes = rest;
    }
    false
}

/// The code of an error, from the body of its message.
pub fn error_code(body: &[u8]) -> Option<&[u8]> {
    body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"C"))
}

/// A server sent what is no message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Malformed;

/// The routine that a server names in the warning that it did not wait for other copies.
pub const UNSURE: &[u8] = b"RSyncRepWaitForLSN\0";
/// What is looked into is shorter, in bytes.
pub const MAX_READ: usize = 4096;

pub fn put(message: &mut BytesMut, kind: u8, body: &[u8]) {
    message.put_u8(kind);
    message.put_u32(body.len() as u32 + 4);
    message.extend_from_slice(body);
}

/// A text that ends with a zero, and what follows.
pub fn split(bytes: &[u8]) -> (&[u8], &[u8]) {
    match bytes.iter().position(|byte| *byte == 0) {
        Some(end) => (&bytes[..end], &bytes[end + 1..]),
        None => (bytes, &[]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_and_cancel_are_what_postgresql_reads() {
        let startup = Startup {
            user: "u".into(),
            database: "d".into(),
            settings: vec![("a.b".into(), "c".into())],
        };
        let expected = b"\0\0\0\x21\0\x03\0\0user\0u\0database\0d\0a.b\0c\0\0";
        assert_eq!(startup.encode()[..], expected[..]);
        let key = CancelKey { process: 1, secret: -2 };
        assert_eq!(key.request()[..8], [0, 0, 0, 16, 4, 210, 22, 46]);
        let mut message = BytesMut::new();
        key.encode(&mut message);
        assert_eq!(CancelKey::decode(&message[HEADER..]), Some(key));
        assert_eq!(CancelKey::decode(&message), None);
        assert_eq!(error_code(b"SFATAL\0C57P03\0MCall\0\0"), Some(&b"57P03"[..]));
        assert_eq!(error_code(b"SFATAL\0\0"), None);
    }

    #[test]
    fn no_setting_passes_for_a_key_of_the_protocol() {
        let with =
            |name: &str| Startup::new("u".into(), "d".into(), vec![(name.into(), "x".into())]);
        for name in ["user", "USER", "Database", "replication", "oPtions", "_pq_.a", "_PQ_.a", ""] {
            assert_eq!(with(name), Err(ReservedSetting(name.into())));
        }
        for name in ["app.user", "search_path", "users"] {
            assert!(with(name).is_ok(), "{name}");
        }
    }
}
