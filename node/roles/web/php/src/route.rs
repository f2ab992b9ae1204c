//! Maps a request path to a file or script, and decides which files are private.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use hyper::StatusCode;
use percent_encoding::percent_decode_str;

use crate::htaccess::Access;

/// Extensions of PHP source, besides those that begin with `php`.
const SOURCE_EXTENSIONS: [&str; 8] =
    ["phtml", "pht", "phar", "inc", "module", "install", "theme", "engine"];

/// The files that are served. All paths are canonical.
pub(crate) struct Site {
    pub root: PathBuf,
    /// The shared directories, which hold uploads.
    pub shared: Vec<PathBuf>,
}

pub(crate) enum Route {
    File(PathBuf),
    /// A file in a shared directory.
    Upload(PathBuf),
    Script(Script),
    /// A directory was requested without its trailing slash.
    AddSlash,
}

pub(crate) struct Script {
    /// Relative to the document root.
    pub path: PathBuf,
    /// The decoded rest of the request path: empty, or beginning with a slash.
    pub path_info: Vec<u8>,
}

impl Site {
    /// Decides by the file that a request finally resolves to, so that neither an index file nor
    /// a link can get an upload executed.
    pub fn route(&self, request_path: &str) -> Result<Route, StatusCode> {
        let route = route(&self.root, request_path)?;
        let path = match &route {
            _ if self.shared.is_empty() => return Ok(route),
            Route::File(path) | Route::Upload(path) => path.canonicalize(),
            Route::Script(script) => self.root.join(&script.path).canonicalize(),
            Route::AddSlash => return Ok(route),
        };
        let real = path.map_err(|_| StatusCode::NOT_FOUND)?;
        let name = real.file_name().unwrap_or_default().as_bytes();
        match route {
            _ if !self.shared.iter().any(|dir| real.starts_with(dir)) => Ok(route),
            Route::File(_) if is_source(name) || name.starts_with(b".") => {
                Err(StatusCode::NOT_FOUND)
            }
            Route::File(path) => Ok(Route::Upload(path)),
            _ => Err(StatusCode::FORBIDDEN),
        }
    }
}

/// Walks down from `root`, one segment at a time. Only the segments that it looks up on disk
/// can be private, so `/index.php/.NET` and `/wiki/.NET` reach the app.
fn route(root: &Path, request_path: &str) -> Result<Route, StatusCode> {
    let decoded: Vec<u8> = percent_decode_str(request_path).collect();
    let is_slash = |byte: &u8| *byte == b'/';
    let traverses = decoded.split(is_slash).any(|segment| segment == b"..");
    if !decoded.starts_with(b"/") || decoded.contains(&0) || traverses {
        return Err(StatusCode::BAD_REQUEST);
    }
    let (mut relative, mut access) = (PathBuf::new(), Access::default().enter(root));
    let mut rest = decoded.as_slice();
    while let Some(after_slash) = rest.strip_prefix(b"/") {
        let name = after_slash.split(is_slash).next().unwrap_or_default();
        rest = &after_slash[name.len()..];
        if matches!(name, b"" | b".") {
            continue;
        }
        relative.push(OsStr::from_bytes(name));
        let path = root.join(&relative);
        if is_private(&path, name) {
            return Err(StatusCode::NOT_FOUND);
        }
        if path.is_dir() {
            access = access.enter(&path);
            continue;
        }
        if access.appends_php()
            && matches!(rest, b"" | b"/")
            && !name.contains(&b'.')
            && !path.exists()
            && path.with_extension("php").is_file()
        {
            return match access.denies_file(&[name, b".php"].concat()) {
                true => Err(StatusCode::FORBIDDEN),
                false => Ok(script(relative.with_extension("php"), b"")),
            };
        }
        return match (path.is_file(), name.ends_with(b".php")) {
            (true, _) if access.denies_file(name) => Err(StatusCode::FORBIDDEN),
            (false, _) if access.denies_directory() => Err(StatusCode::FORBIDDEN),
            (true, true) => Ok(script(relative, rest)),
            (false, true) => Err(StatusCode::NOT_FOUND),
            (true, false) if is_source(name) => Err(StatusCode::NOT_FOUND),
            (true, false) if rest.is_empty() => Ok(Route::File(path)),
            _ => front_controller(root),
        };
    }
    let mut index = ["index.php", "index.html"].into_iter();
    match index.find(|name| root.join(&relative).join(name).is_file()) {
        Some(name) if access.denies_file(name.as_bytes()) => Err(StatusCode::FORBIDDEN),
        None if access.denies_directory() => Err(StatusCode::FORBIDDEN),
        None => front_controller(root),
        Some(_) if !decoded.ends_with(b"/") => Ok(Route::AddSlash),
        Some(name @ "index.php") => Ok(script(relative.join(name), b"")),
        Some(name) => Ok(Route::File(root.join(relative).join(name))),
    }
}

fn script(path: PathBuf, path_info: &[u8]) -> Route {
    Route::Script(Script { path, path_info: path_info.to_vec() })
}

fn front_controller(root: &Path) -> Result<Route, StatusCode> {
    if !root.join("index.php").is_file() {
        return Err(StatusCode::NOT_FOUND);
    }
    if Access::default().enter(root).denies_file(b"index.php") {
        return Err(StatusCode::FORBIDDEN);
    }
    Ok(script("index.php".into(), b""))
}

/// Dotfiles, and the project files that are exposed when the app's folder is the document root.
fn is_private(path: &Path, name: &[u8]) -> bool {
    match name {
        b".well-known" => false,
        _ if name.starts_with(b"rung.") && name.ends_with(b".toml") => true,
        _ if name.ends_with(b".env") && path.with_file_name("rung.toml").exists() => true,
        b"Procfile" | b"composer.json" | b"composer.lock" => true,
        // Composer's credentials and packages. Elsewhere these are ordinary names.
        b"auth.json" => path.with_file_name("composer.json").exists(),
        b"vendor" => path.join("autoload.php").exists(),
        _ => name.starts_with(b"."),
    }
}

/// Includes leftovers such as `config.php.bak` and `config.php~`.
fn is_source(name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    name.contains(".php") || SOURCE_EXTENSIONS.contains(&extension)
}
