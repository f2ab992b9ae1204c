//! The `Content-Type` of a file.

pub const CHARSET: &str = "; charset=utf-8";

/// Types that `mime_guess` lacks, or has in a form that browsers and players reject.
const BY_EXTENSION: [(&str, &str); 22] = [
    ("avif", "image/avif"),
    ("cjs", "text/javascript"),
    ("glb", "model/gltf-binary"),
    ("js", "text/javascript"),
    ("jxl", "image/jxl"),
    ("m3u8", "application/vnd.apple.mpegurl"),
    ("m4a", "audio/mp4"),
    ("m4s", "video/iso.segment"),
    ("map", "application/json"),
    ("md", "text/markdown"),
    ("mjs", "text/javascript"),
    ("mpd", "application/dash+xml"),
    ("opus", "audio/ogg"),
    ("otf", "font/otf"),
    ("ts", "video/mp2t"),
    ("ttf", "font/ttf"),
    ("vtt", "text/vtt"),
    ("wasm", "application/wasm"),
    ("webmanifest", "application/manifest+json"),
    ("woff", "font/woff"),
    ("woff2", "font/woff2"),
    ("xml", "application/xml"),
];

/// The media type of a file, without parameters.
pub fn essence(name: &str) -> &'static str {
    if name == ".well-known/apple-app-site-association" {
        return "application/json";
    }
    let extension = crate::names::extension(name).unwrap_or_default();
    let listed = BY_EXTENSION.iter().find(|(known, _)| known.eq_ignore_ascii_case(extension));
    let guessed = || mime_guess::from_ext(extension).first_raw();
    listed.map(|(_, essence)| *essence).or_else(guessed).unwrap_or("application/octet-stream")
}

pub fn content_type(name: &str) -> String {
    match essence(name) {
        text if text.starts_with("text/") => format!("{text}{CHARSET}"),
        other => other.to_owned(),
    }
}
