//! Decodes the text files of users: UTF-8, or the encoding that a byte order mark (BOM) names.
//!
//! No encoding is guessed, because a wrong guess would silently change a password or a path.

use std::borrow::Cow;

use encoding_rs::UTF_8;

/// Why a file is not text, and where.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: {}", self.what())]
pub struct TextError {
    /// One-based.
    pub line: usize,
    pub cause: Cause,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Cause {
    #[error("it is not UTF-8")]
    NotUtf8,
    #[error("it is not valid UTF-16")]
    BrokenUtf16,
    #[error("it has a zero byte, as in a binary file or in UTF-16 without a byte order mark")]
    ZeroByte,
}

impl TextError {
    /// The message without the line.
    pub fn what(&self) -> String {
        format!("{}; save the file as UTF-8", self.cause)
    }

    /// Whether even the ASCII characters of the file may have been misread.
    pub fn affects_ascii(&self) -> bool {
        self.cause != Cause::NotUtf8
    }
}

/// Decodes a file. The result has no BOM, and its lines end with `\n`.
///
/// # Errors
/// When the file is malformed in its encoding, or has a zero byte.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let (text, error) = decode_lossy(bytes);
    error.map_or(Ok(text), Err)
}

/// Like [`decode`], but returns the text beside the error, with U+FFFD for malformed bytes. For
/// formats in which only ASCII matters, and whose comments are often in Latin-1.
pub fn decode_lossy(bytes: &[u8]) -> (String, Option<TextError>) {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    let text = text.replace(if text.contains('\n') { "\r\n" } else { "\r" }, "\n");
    // Concatenated files have a BOM where each of them began.
    let text = text.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n");
    let (cause, mark) = match (is_malformed, text.contains('\0')) {
        (false, false) => return (text, None),
        (true, _) if encoding != UTF_8 => (Cause::BrokenUtf16, char::REPLACEMENT_CHARACTER),
        (_, true) => (Cause::ZeroByte, '\0'),
        (true, false) => (Cause::NotUtf8, char::REPLACEMENT_CHARACTER),
    };
    let line = 1 + text.lines().take_while(|line| !line.contains(mark)).count();
    (text, Some(TextError { line, cause }))
}

/// Adds the missing BOM to a UTF-16 file of a stored bundle, which may have been packed without one.
pub fn stored(bytes: &[u8]) -> Cow<'_, [u8]> {
    match bytes {
        [1..=0x7f, 0, ..] => [b"\xff\xfe", bytes].concat().into(),
        [0, 1..=0x7f, ..] => [b"\xfe\xff", bytes].concat().into(),
        _ => bytes.into(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PLAIN: &str = "a = \"é\"\n\nb = 2\n";

    fn utf16(text: &str) -> [Vec<u8>; 2] {
        [u16::to_le_bytes, u16::to_be_bytes].map(|it| text.encode_utf16().flat_map(it).collect())
    }

    #[test]
    fn ordinary_variants_decode_like_the_clean_file() {
        for end in ["\n", "\r\n", "\r"] {
            let text = PLAIN.replace('\n', end);
            let marked = format!("\u{feff}{text}");
            for bytes in utf16(&marked).into_iter().chain([text.into(), marked.into()]) {
                assert_eq!(decode(&bytes).as_deref(), Ok(PLAIN), "{bytes:?}");
                assert_eq!(stored(&bytes), bytes);
            }
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(decode("a\n\u{feff}b\u{fffd}".as_bytes()).as_deref(), Ok("a\nb\u{fffd}"));
    }

    #[test]
    fn only_a_stored_file_may_be_utf16_without_a_bom() {
        for bytes in utf16(PLAIN) {
            assert_eq!(decode(&bytes), Err(TextError { line: 1, cause: Cause::ZeroByte }));
            assert_eq!(decode(&stored(&bytes)).as_deref(), Ok(PLAIN));
        }
    }

    #[test]
    fn an_error_names_the_line_and_the_worst_cause() {
        for (bytes, line, cause) in [
            (b"a\nb = \xe9\n".as_slice(), 2, Cause::NotUtf8),
            (b"ab\n\0", 2, Cause::ZeroByte),
            (b"\xe9\n\nb\0", 3, Cause::ZeroByte),
            (b"\xff\xfe\0\0\n\0b", 2, Cause::BrokenUtf16),
            (b"\xff\xfe\0\xd8a\0", 1, Cause::BrokenUtf16),
        ] {
            assert_eq!(decode(bytes), Err(TextError { line, cause }), "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn any_text_survives_utf16(text in "[^\0\r\u{feff}]{1,40}") {
            for bytes in utf16(&format!("\u{feff}{text}")) {
                prop_assert_eq!(decode(&bytes), Ok(text.clone()));
            }
        }
    }
}
