//! The files of the dashboard, which `rungd` and `ctl dashboard` serve to browsers.
//!
//! The dashboard is a client of the admin API, in plain ES modules without a build step. Its files
//! contain nothing about a cluster, so they are served without authentication. See DESIGN.md.

mod files;

use bytes::Bytes;
use http::Response;
use http::header::{HeaderName, HeaderValue};

use self::files::FILES;

/// Nothing is loaded from elsewhere, and the browser refuses to parse a string as markup or code.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// The response for `/` or a path below `/assets/`, if there is such a file.
pub fn file(path: &str) -> Option<Response<Bytes>> {
    let name = if path == "/" { "index.html" } else { path.strip_prefix("/assets/")? };
    let (_, text) = FILES.iter().find(|(file, _)| *file == name)?;
    let mut response = Response::new(Bytes::from_static(text.as_bytes()));
    let headers = [
        ("content-type", content_type(name)),
        ("content-security-policy", POLICY),
        // Modules of two versions must not be mixed after an upgrade.
        ("cache-control", "no-store"),
        ("cross-origin-opener-policy", "same-origin"),
        ("referrer-policy", "no-referrer"),
        ("x-content-type-options", "nosniff"),
    ];
    response.headers_mut().extend(
        headers
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))),
    );
    Some(response)
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use super::*;

    fn files_in(directory: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
        entries.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
    }

    #[test]
    fn every_asset_is_served_and_nothing_else() {
        let assets = Path::new(env!("CARGO_MANIFEST_DIR")).join("assets");
        for path in files_in(&assets) {
            let url = format!("/assets/{}", path.strip_prefix(&assets).unwrap().display());
            let response = file(&url).unwrap_or_else(|| panic!("add {url} to files.rs"));
            assert_eq!(response.body(), &fs::read(&path).unwrap());
        }
        assert_eq!(file("/").unwrap().headers()["content-security-policy"], POLICY);
        for path in ["", "/assets/", "/assets/../Cargo.toml", "/index.html", "/api/v1/status"] {
            assert!(file(path).is_none(), "{path}");
        }
    }

    /// Not every browser enforces trusted types.
    #[test]
    fn no_script_parses_a_string_as_markup_or_code() {
        for (name, text) in FILES {
            for sink in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("]
            {
                assert!(!text.contains(sink), "{name} uses {sink}");
            }
        }
    }
}
