//! Request ids.

use crate::protocol::fields::FieldKind;
use crate::protocol::random::Random;
use crate::protocol::request_head::RequestHead;

const LONGEST_ID: usize = 64;

/// The id of a request: the client's own where that is well formed, a new one
/// otherwise.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestId {
    text: [u8; LONGEST_ID],
    length: u8,
}

impl RequestId {
    pub fn of(request: &RequestHead, random: &mut Random) -> RequestId {
        match request.field(FieldKind::RequestId).filter(|id| is_request_id(id)) {
            Some(id) => {
                let mut text = [0; LONGEST_ID];
                text[..id.len()].copy_from_slice(id);
                RequestId { text, length: id.len() as u8 }
            }
            None => RequestId::new(random),
        }
    }

    pub fn new(random: &mut Random) -> RequestId {
        let mut text = [0; LONGEST_ID];
        write_hex(random.next(), &mut text[..16]);
        write_hex(random.next(), &mut text[16..32]);
        RequestId { text, length: 32 }
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.text[..usize::from(self.length)]
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).unwrap_or_default()
    }
}

fn is_request_id(id: &[u8]) -> bool {
    (8..=LONGEST_ID).contains(&id.len())
        && id.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(byte))
}

fn write_hex(value: u64, out: &mut [u8]) {
    for (place, byte) in out.iter_mut().rev().enumerate() {
        *byte = b"0123456789abcdef"[(value >> (4 * place) & 15) as usize];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::head::HeadLimits;

    fn request(field: &str) -> RequestHead {
        let text = format!("GET / HTTP/1.1\r\nHost: a\r\n{field}\r\n\r\n");
        let mut head = RequestHead::default();
        head.read(text.as_bytes(), &HeadLimits::default()).unwrap();
        head
    }

    #[test]
    fn a_well_formed_request_id_is_kept_and_any_other_replaced() {
        let random = &mut Random::seeded(3);
        let kept = RequestId::of(&request("X-Request-Id: abc-123.DEF_9"), random);
        assert_eq!(kept.as_str(), "abc-123.DEF_9");
        for bad in ["short", "has blank in it", "\"quoted-quoted\"", &"x".repeat(65), ""] {
            let id = RequestId::of(&request(&format!("X-Request-Id: {bad}")), random);
            assert_eq!(id.as_bytes().len(), 32, "{bad}");
            assert!(id.as_bytes().iter().all(u8::is_ascii_hexdigit));
        }
    }
}
