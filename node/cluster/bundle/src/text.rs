//! Text files as people save them, with any editor on any system. Everything that Rung
//! reads of a user's own files goes through here.

/// Why a file is no text, and where.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: {}", self.what())]
pub struct TextError {
    /// One-based.
    pub line: usize,
    why: String,
}

impl TextError {
    /// What is wrong, without the line.
    pub fn what(&self) -> String {
        format!("it {}; save the file as UTF-8", self.why)
    }
}

/// Reads UTF-8, or UTF-16 that shows itself by a byte order mark or by its zero bytes.
/// Marks are left out, and every line ends with `\n`.
///
/// # Errors
/// Names the line with what is no text. Another encoding is never guessed at: a password
/// or a path would come out wrong without a word.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => utf8(bytes)?,
    };
    if let Some(at) = text.find('\0') {
        return Err(TextError { line: line_at(&text, at), why: "has a zero byte".into() });
    }
    let text = text.replace("\r\n", "\n");
    let text = if text.contains('\n') { text } else { text.replace('\r', "\n") };
    // Files that were put together have a mark where each of them began.
    let text = text.replace("\n\u{feff}", "\n");
    Ok(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text))
}

fn utf8(bytes: &[u8]) -> Result<String, TextError> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let good = &bytes[..error.valid_up_to()];
        let line = 1 + good.iter().filter(|byte| **byte == b'\n').count();
        let byte = bytes.get(error.valid_up_to()).copied().unwrap_or_default();
        TextError { line, why: format!("is not UTF-8 (byte 0x{byte:02x})") }
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let (pairs, rest) = bytes.as_chunks();
    let mut text = String::with_capacity(pairs.len());
    for decoded in char::decode_utf16(pairs.iter().copied().map(unit)) {
        match decoded {
            Ok(letter) => text.push(letter),
            Err(_) => return Err(broken_utf16(&text)),
        }
    }
    if rest.is_empty() { Ok(text) } else { Err(broken_utf16(&text)) }
}

fn broken_utf16(before: &str) -> TextError {
    TextError { line: line_at(before, before.len()), why: "is broken UTF-16".into() }
}

fn line_at(text: &str, at: usize) -> usize {
    1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "a = \"é\"\n\nb = 2\n";

    fn units(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn one_text_however_it_was_saved() {
        let windows = PLAIN.replace('\n', "\r\n");
        let marked = format!("\u{feff}{windows}");
        for saved in [
            PLAIN.as_bytes().to_vec(),
            windows.clone().into_bytes(),
            marked.clone().into_bytes(),
            PLAIN.replace('\n', "\r").into_bytes(),
            units(&marked, u16::to_le_bytes),
            units(&marked, u16::to_be_bytes),
            units(&windows, u16::to_le_bytes),
            units(PLAIN, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&saved).as_deref(), Ok(PLAIN), "{saved:?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(decode("a\n\u{feff}b".as_bytes()).as_deref(), Ok("a\nb"));
    }

    #[test]
    fn what_is_no_text_is_refused_with_its_line() {
        for (bytes, line, why) in [
            (b"a\nb = \xe9\n".as_slice(), 2, "0xe9"),
            (b"ab\n\0", 2, "zero"),
            (b"\xff\xfea\0\n\0b", 2, "UTF-16"),
            (b"\xff\xfe\0\xd8a\0", 1, "UTF-16"),
        ] {
            let error = decode(bytes).unwrap_err();
            assert_eq!(error.line, line, "{error}");
            assert!(error.to_string().contains(why), "{error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..80)) {
            if let Ok(text) = decode(&bytes) {
                proptest::prop_assert!(!text.contains('\0') && !text.contains("\r\n"));
            }
        }

        #[test]
        fn any_text_survives_utf16(text in "[^\0\r\u{feff}]{1,40}") {
            let marked = format!("\u{feff}{text}");
            proptest::prop_assert_eq!(decode(&units(&marked, u16::to_le_bytes)), Ok(text.clone()));
            proptest::prop_assert_eq!(decode(&units(&marked, u16::to_be_bytes)), Ok(text));
        }
    }
}
