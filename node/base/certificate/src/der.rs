//! Splits DER into elements, and recognizes the containers that hold certificates and keys.

const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;
/// The context-specific tag `[0]`.
const CONTEXT_0: u8 = 0xa0;
/// The encoded OID of PKCS#7 `signedData`.
const SIGNED_DATA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02";
/// The encoded version with which a PKCS#12 archive begins.
const VERSION_3: &[u8] = b"\x02\x01\x03";

#[derive(Clone, Copy)]
pub(crate) struct Element<'a> {
    tag: u8,
    /// With the tag and the length.
    pub encoded: &'a [u8],
    content: &'a [u8],
}

impl<'a> Element<'a> {
    fn first(bytes: &'a [u8]) -> Option<Self> {
        let [tag, length, rest @ ..] = bytes else { return None };
        let (length, rest) = match *length {
            0..=0x7f => (usize::from(*length), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(length & 0x7f))?;
                (digits.iter().fold(0, |sum, digit| (sum << 8) | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let content = rest.get(..length)?;
        Some(Self { tag: *tag, encoded: &bytes[..bytes.len() - rest.len() + length], content })
    }

    fn children(self) -> impl Iterator<Item = Element<'a>> {
        let mut rest = self.content;
        std::iter::from_fn(move || {
            let element = Self::first(rest)?;
            rest = &rest[element.encoded.len()..];
            Some(element)
        })
    }

    /// The certificates of a PKCS#7 bundle (`.p7b`), or `None` for anything else.
    pub fn pkcs7_certificates(self) -> Option<impl Iterator<Item = Element<'a>>> {
        let wrapper = self.children().nth(1).filter(|_| self.content.starts_with(SIGNED_DATA))?;
        let certificates = wrapper.children().next()?.children().find(|it| it.tag == CONTEXT_0)?;
        Some(certificates.children())
    }

    /// Whether it has the shape of PKCS#8's `EncryptedPrivateKeyInfo`.
    pub fn is_encrypted_key(self) -> bool {
        self.children().map(|child| child.tag).eq([SEQUENCE, OCTET_STRING])
    }
}

/// The concatenated sequences in `bytes`, or `None` if it contains anything else.
pub(crate) fn sequences(mut bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut found = Vec::new();
    // Editors append a line break even to binary files.
    while !bytes.trim_ascii_start().is_empty() {
        let element = Element::first(bytes).filter(|element| element.tag == SEQUENCE)?;
        bytes = &bytes[element.encoded.len()..];
        found.push(element);
    }
    (!found.is_empty()).then_some(found)
}

/// Whether a file is a PKCS#12 archive. Some tools write those with an indefinite length.
pub(crate) fn is_pkcs12(bytes: &[u8]) -> bool {
    let [SEQUENCE, length @ 0x80..=0x83, rest @ ..] = bytes else { return false };
    rest.get(usize::from(length & 0x7f)..).is_some_and(|content| content.starts_with(VERSION_3))
}
