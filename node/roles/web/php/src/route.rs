//! Maps a request path to a file or script, and decides which files are private.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use hyper::StatusCode;
use percent_encoding::percent_decode_str;
use rung_bundle::htaccess::{Access, Diversion, Request};
use rung_bundle::pack::is_database_name;

/// As in Apache.
const MAX_REWRITES: usize = 10;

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
    Redirect(StatusCode, String),
}

pub(crate) struct Script {
    /// Relative to the document root.
    pub path: PathBuf,
    /// The decoded rest of the request path: empty, or beginning with a slash.
    pub path_info: Vec<u8>,
    pub query: String,
}

impl Site {
    /// Decides by the file that a request finally resolves to, so that neither an index file nor
    /// a link can get an upload executed.
    pub fn route(&self, request: &Request) -> Result<Route, StatusCode> {
        let route = route(&self.root, request)?;
        let path = match &route {
            _ if self.shared.is_empty() => return Ok(route),
            Route::File(path) | Route::Upload(path) => path.canonicalize(),
            Route::Script(script) => self.root.join(&script.path).canonicalize(),
            Route::AddSlash | Route::Redirect(..) => return Ok(route),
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

/// Applies `.htaccess`. Only a request for an existing file is rewritten or redirected, because
/// the front controller gets the others.
fn route(root: &Path, request: &Request) -> Result<Route, StatusCode> {
    let mut path: Vec<u8> = percent_decode_str(request.head.uri.path()).collect();
    let mut query = request.head.uri.query().unwrap_or_default().to_owned();
    // A rule against bots or foreign addresses must not stop the instance.
    let is_health_check = request.header("user-agent") == "rung-health"
        && (request.header("x-forwarded-for").is_empty()
            || request.header("x-forwarded-probe") == "1");
    let mut is_final = false;
    for pass in 0..MAX_REWRITES {
        let traverses = path.split(|byte| *byte == b'/').any(|segment| segment == b"..");
        if !path.starts_with(b"/") || path.contains(&0) || traverses {
            return Err(StatusCode::BAD_REQUEST);
        }
        let mut access = Access::open(root, request, &path);
        access.query.clone_from(&query);
        access.set("REDIRECT_STATUS", if pass > 0 { "200" } else { "" }.to_owned());
        let found = find(root, &path, access.appends_php());
        let is_index = access.file.is_dir() && matches!(found, Ok(Some(_)));
        if !is_index && access.denies() {
            return Err(StatusCode::FORBIDDEN);
        }
        let (named, is_exempt) =
            (access.file.clone(), is_final || is_health_check && !access.is_data_file);
        match if is_exempt { None } else { access.diversion() } {
            Some(Diversion::Refuse(status)) => return Err(status),
            _ if pass == 0 && !is_index && !named.is_file() => {}
            Some(Diversion::Redirect(status, target)) => {
                return Ok(Route::Redirect(status, target));
            }
            Some(Diversion::Rewrite(target)) => {
                (path, query, is_final) = (target.into_bytes(), access.query, access.is_final);
                continue;
            }
            None => {}
        }
        let front = || root.join("index.php").is_file().then(|| script("index.php".into(), b""));
        let mut route = found?.or_else(front).ok_or(StatusCode::NOT_FOUND)?;
        let file = match &mut route {
            Route::Script(script) => {
                script.query = query;
                root.join(&script.path)
            }
            Route::File(file) => file.clone(),
            // The client's own path may already end with a slash.
            _ if pass > 0 => {
                path.push(b'/');
                continue;
            }
            _ => return Ok(route),
        };
        if file != named {
            check_implied(root, request, &file, is_index && !is_exempt)?;
        } else if access.is_data_file && is_database(&file) && !access.names_file() {
            return Err(StatusCode::NOT_FOUND);
        }
        return Ok(route);
    }
    eprintln!("rung: the rewrite rules in .htaccess loop for {:?}", request.head.uri.path());
    Err(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Applies the rules of a file that the request does not name, such as an index.
fn check_implied(
    root: &Path,
    request: &Request,
    file: &Path,
    is_index: bool,
) -> Result<(), StatusCode> {
    let mut access =
        Access::open(root, request, file.strip_prefix(root).unwrap_or(file).as_os_str().as_bytes());
    let is_refused =
        access.denies() || is_index && matches!(access.diversion(), Some(Diversion::Refuse(_)));
    if is_refused { Err(StatusCode::FORBIDDEN) } else { Ok(()) }
}

/// Walks down from `root`, one segment at a time. Only the segments that it looks up on disk
/// can be private, so `/index.php/.NET` and `/wiki/.NET` reach the app.
fn find(root: &Path, decoded: &[u8], appends_php: bool) -> Result<Option<Route>, StatusCode> {
    let is_slash = |byte: &u8| *byte == b'/';
    let (mut relative, mut rest) = (PathBuf::new(), decoded);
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
            continue;
        }
        if appends_php
            && matches!(rest, b"" | b"/")
            && !name.contains(&b'.')
            && !path.exists()
            && path.with_extension("php").is_file()
        {
            return Ok(Some(script(relative.with_extension("php"), b"")));
        }
        return match (path.is_file(), name.ends_with(b".php")) {
            (true, true) => Ok(Some(script(relative, rest))),
            (false, true) => Err(StatusCode::NOT_FOUND),
            (true, false) if is_source(name) => Err(StatusCode::NOT_FOUND),
            (true, false) if rest.is_empty() => Ok(Some(Route::File(path))),
            _ => Ok(None),
        };
    }
    let mut index = ["index.php", "index.html"].into_iter();
    Ok(index.find(|name| root.join(&relative).join(name).is_file()).map(|name| match name {
        _ if !decoded.ends_with(b"/") => Route::AddSlash,
        "index.php" => script(relative.join(name), b""),
        _ => Route::File(root.join(&relative).join(name)),
    }))
}

fn script(path: PathBuf, path_info: &[u8]) -> Route {
    Route::Script(Script { path, path_info: path_info.to_vec(), query: String::new() })
}

/// A file that an anonymous client must not get, relative to `root`. Links are not followed.
pub(crate) fn first_protected_file(root: &Path) -> Option<PathBuf> {
    let request = Request::new(hyper::Request::new(()).into_parts().0, [192, 0, 2, 1].into());
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in root.join(&directory).read_dir().into_iter().flatten().flatten() {
            let path = directory.join(entry.file_name());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(path);
            } else if entry.file_name() != ".htaccess" {
                let access = Access::open(root, &request, path.as_os_str().as_bytes());
                let is_hidden_database =
                    access.is_data_file && is_database(&entry.path()) && !access.names_file();
                if is_hidden_database || access.denies() {
                    return Some(path);
                }
            }
        }
    }
    None
}

/// By its name, or by the header of a SQLite database, write-ahead log or journal.
fn is_database(path: &Path) -> bool {
    let headers: [&[u8]; 3] = [b"SQLite format 3\0", b"\x37\x7f\x06", b"\xd9\xd5\x05\xf9"];
    let mut start = [0; 16];
    is_database_name(&path.file_name().unwrap_or_default().to_string_lossy())
        || File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
            && headers.iter().any(|header| start.starts_with(header))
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
