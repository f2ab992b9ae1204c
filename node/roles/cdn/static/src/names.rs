//! File names and URL paths.

use crate::media_type;

/// Build tools use hashes of at least this many characters.
const MIN_HASH_CHARS: usize = 8;

/// Percent-decodes a path. The result is only looked up in an index, never opened.
pub fn decode(path: &[u8]) -> Option<String> {
    String::from_utf8(percent_encoding::percent_decode(path).collect()).ok()
}

/// The rest of a path after a prefix of whole segments: empty, or starting with a slash.
pub fn below<'a>(path: &'a [u8], prefix: &str) -> Option<&'a [u8]> {
    path.strip_prefix(prefix.as_bytes()).filter(|rest| matches!(rest, [] | [b'/', ..]))
}

pub fn extension(name: &str) -> Option<&str> {
    let file = name.rsplit('/').next()?;
    file.rsplit_once('.').map(|(_, extension)| extension)
}

/// Whether a name is that of an asset with a content hash, such as `app.3f2a9c1b.js` or
/// `index-BxQz_kLm.css`. Such a name never stands for other content in another release.
pub fn is_fingerprinted(name: &str) -> bool {
    let Some(extension) = extension(name) else { return false };
    let stem = &name.as_bytes()[..name.len() - extension.len() - 1];
    let is_hash = |word: &[u8]| {
        word.len() >= MIN_HASH_CHARS
            && word.iter().any(u8::is_ascii_digit)
            && word.iter().any(u8::is_ascii_alphabetic)
    };
    // Rollup's and Vite's hashes are URL-safe base64: they may contain `-` and `_`, or no digit.
    let has_base64_suffix = match stem.last_chunk::<{ MIN_HASH_CHARS + 1 }>() {
        Some([b'-' | b'.', hash @ ..]) => {
            hash.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
                && hash.iter().any(u8::is_ascii_uppercase)
        }
        _ => false,
    };
    (has_base64_suffix || stem.split(|byte| !byte.is_ascii_alphanumeric()).any(is_hash))
        && is_asset_type(media_type::essence(name))
}

/// Whether pages load files of this type, as opposed to linking to them.
fn is_asset_type(essence: &str) -> bool {
    ["image/", "font/"].iter().any(|kind| essence.starts_with(kind))
        || ["text/javascript", "text/css", "application/json", "application/wasm"]
            .contains(&essence)
}
