//! Judges the content of a new instance's home page. Scripts often print an error with status 200.

pub(crate) mod style_sources;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rung_api::page::PageResult;
use rung_bundle::Manifest;

use crate::health::{Client, MAX_ANSWER, Response, Unhealthy, header};
use crate::health_h2c::Unhealthy::Http2;
use crate::instance::off_thread;

const MAX_REQUESTS: usize = 5;
const MAX_LINKS: usize = 12;
/// Some apps change data on GET.
const ACTIONS: [&str; 9] =
    ["del", "remove", "clear", "reset", "drop", "destroy", "logout", "send", "seed"];
const MAX_PATH_BYTES: usize = 512;
/// What database drivers, runtimes and common connection code print, in lower case.
const ERRORS: [&str; 14] = [
    "sqlstate[",
    "could not find driver",
    "access denied for user",
    "connection failed",
    "connection refused",
    "econnrefused",
    "could not connect to",
    "failed to connect to",
    "no such table",
    "unable to open database",
    "fatal error</b>:",
    "fatal error: ",
    "parse error</b>:",
    "traceback (most recent call last)",
];

#[derive(Debug, thiserror::Error)]
pub(crate) enum HomePageError {
    #[error("GET {0} returned {1}")]
    Status(String, u16),
    #[error("GET {0} returned an error message ({1:?}) instead of a page")]
    Message(String, &'static str),
    #[error("the home page's scripts and style sheets, such as {0}, returned 404")]
    NoAssets(String),
    #[error("the page's scripts or style sheets, such as {0}, are not served")]
    BrokenAssets(String),
    #[error("GET {0} returned an empty page")]
    Empty(String),
    #[error("GET {0} redirects to localhost")]
    LocalRedirect(String),
    #[error("GET {0} got no response")]
    NoResponse(String),
}

/// A client of one instance.
pub(crate) struct Visitor<'a> {
    pub address: SocketAddr,
    pub manifest: &'a Manifest,
    /// The unpacked release, which has the files of `[static]`.
    pub layers: &'a [PathBuf],
}

/// The response at the end of the redirects.
struct Page {
    path: String,
    status: u16,
    response: String,
    is_https: bool,
    is_loop: bool,
    /// Set if it redirects to a path that did not respond.
    silent_target: Option<String>,
}

/// Requests a path, and follows redirects within the app.
async fn follow(mut client: Client<'_>, path: &str) -> Result<Page, Unhealthy> {
    let (host, mut path) = (client.host(), path.to_owned());
    let (mut response, mut silent_target) = (client.get(&path).await?, None);
    let target = |response: &Response, path: &str| {
        local_path(&host, path, response.location.as_ref()?)
            .filter(|_| error_message(&response.text).is_none())
    };
    for _ in 1..MAX_REQUESTS {
        let Some(next) = target(&response, &path) else { break };
        client.is_https |= response.location.as_ref().is_some_and(|it| it.starts_with("https:"));
        let Ok(redirected) = client.get(&next).await else {
            silent_target = Some(next);
            break;
        };
        (path, response) = (next, redirected);
    }
    let (is_loop, is_https) = (target(&response, &path).is_some(), client.is_https);
    Ok(Page {
        path,
        status: response.status,
        response: response.text,
        is_https,
        is_loop,
        silent_target,
    })
}

/// Requests `[release] page`, or else `/`, without its assets and links.
pub(crate) async fn page_result(client: Client<'_>) -> Result<PageResult, Unhealthy> {
    let path = client.manifest.checked_page().unwrap_or("/");
    let page = match Box::pin(follow(client, path)).await {
        // Some gRPC servers reset a stream that is not a call.
        Err(Unhealthy::Http2(Http2(error))) if error.is_remote() => return Ok(PageResult::NotHttp),
        page => page?,
    };
    let is_local = !page.is_loop && header(&page.response, "location").is_some_and(is_loopback_url);
    Ok(match page.status {
        300..=399 if is_local => PageResult::LocalRedirect,
        ..=499 if error_message(&page.response).is_some() => PageResult::ErrorMessage,
        status => PageResult::Status(status),
    })
}

fn is_loopback_url(url: &str) -> bool {
    ["http://localhost", "http://127."].iter().any(|it| url.starts_with(it))
}

impl Visitor<'_> {
    /// Without `[release] page`, the app may be an API that has nothing at `/`.
    pub async fn check(&self, follows_links: bool) -> Result<(), HomePageError> {
        if let Some(path) = self.manifest.checked_page() {
            return self.check_named(path, follows_links).await;
        }
        let Some(page) = self.open("/").await? else { return Ok(()) };
        if page.status != 200 || self.manifest.files.is_some() {
            return Ok(());
        }
        let host = &self.manifest.domain;
        let assets = crate::page_assets(&page.response, host, &page.path);
        for path in assets.iter().take(MAX_REQUESTS) {
            if !self.get(path, page.is_https).await.is_ok_and(|it| it.status == 404) {
                return Ok(());
            }
        }
        assets.first().map_or(Ok(()), |path| Err(HomePageError::NoAssets(path.clone())))
    }

    async fn get(&self, path: &str, is_https: bool) -> Result<Response, HomePageError> {
        let client = Client { is_https, ..Client::new(self.address, self.manifest) };
        client.get(path).await.map_err(|_| HomePageError::NoResponse(path.to_owned()))
    }

    async fn check_named(&self, path: &str, follows_links: bool) -> Result<(), HomePageError> {
        if self.is_static(path).await {
            return Ok(());
        }
        let Some(page) = self.open(path).await? else { return Ok(()) };
        if self.is_static(&page.path).await {
            return Ok(());
        }
        let body = page.response.split_once("\r\n\r\n").unwrap_or_default().1;
        let is_local = header(&page.response, "location").is_some_and(is_loopback_url);
        match page.status {
            200 if body.trim().is_empty() => return Err(HomePageError::Empty(page.path)),
            300..=399 if is_local => return Err(HomePageError::LocalRedirect(page.path)),
            200 => {}
            201..=399 | 401 => return Ok(()),
            status => return Err(HomePageError::Status(page.path, status)),
        }
        self.check_assets(&page).await?;
        if follows_links { self.check_links(&page).await } else { Ok(()) }
    }

    /// A redirect loop is no error, because this client stores no cookies.
    async fn open(&self, path: &str) -> Result<Option<Page>, HomePageError> {
        let page = follow(Client::new(self.address, self.manifest), path).await;
        let page = page.map_err(|_| HomePageError::NoResponse(path.to_owned()))?;
        if let Some(target) = page.silent_target {
            Err(HomePageError::NoResponse(target))
        } else if page.status >= 500 {
            Err(HomePageError::Status(page.path, page.status))
        } else if let Some(text) = error_message(&page.response) {
            Err(HomePageError::Message(page.path, text))
        } else {
            Ok(Some(page).filter(|it| !it.is_loop))
        }
    }

    /// Many working pages have a dead link, so one style sheet is enough, or else one script.
    async fn check_assets(&self, page: &Page) -> Result<(), HomePageError> {
        let host = &self.manifest.domain;
        let assets = crate::page_assets(&page.response, host, &page.path);
        let (styles, scripts): (Vec<_>, Vec<_>) =
            assets.into_iter().partition(|it| it.contains(".css"));
        if styles.is_empty() {
            return self.check_any(&scripts, page).await;
        }
        let result = self.check_any(&styles, page).await;
        if matches!(result, Err(HomePageError::BrokenAssets(_)))
            && crate::has_remote_styles(&page.response, host)
        {
            let layers = self.layers.to_vec();
            if off_thread(move || style_sources::are_absent(layers, &styles)).await {
                return self.check_any(&scripts, page).await;
            }
        }
        result
    }

    async fn check_any(&self, assets: &[String], page: &Page) -> Result<(), HomePageError> {
        for path in assets.iter().take(MAX_REQUESTS) {
            if self.is_static(path).await {
                return Ok(());
            }
            let response = self.get(path, page.is_https).await?;
            if is_asset(response.status, &response.text) {
                return Ok(());
            }
        }
        assets.first().map_or(Ok(()), |path| Err(HomePageError::BrokenAssets(path.clone())))
    }

    async fn check_links(&self, page: &Page) -> Result<(), HomePageError> {
        let mut links = crate::page_links(&page.response, &self.manifest.domain, &page.path);
        links.retain(|it| *it != page.path && is_navigation(it));
        for path in links.iter().take(MAX_LINKS) {
            match self.open(path).await {
                Ok(_) => {}
                // A stream or a large download.
                Err(HomePageError::NoResponse(_)) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Whether the load balancers serve this URL from `[static]`.
    async fn is_static(&self, url: &str) -> bool {
        let Some(files) = &self.manifest.files else { return false };
        let path = url.split('?').next().unwrap_or(url);
        let Some(name) = path.strip_prefix(&format!("{}/", files.path)) else { return false };
        let is_shared = self.manifest.bucket.as_ref().is_some_and(|bucket| {
            bucket.dirs.iter().any(|it| Path::new(&files.dir).starts_with(it))
        });
        let is_route = files.fallback.is_some() && !name.contains('.');
        // Versioned URLs differ from the names of their files.
        if is_shared || is_route || name.contains('@') {
            return true;
        }
        let name = percent_encoding::percent_decode_str(name).decode_utf8_lossy();
        let index = if path.ends_with('/') { "index.html" } else { "" };
        let dir = files.dir.trim_start_matches('/');
        let (file, layers) = (format!("{dir}/{name}{index}"), self.layers.to_vec());
        let has =
            move |layer: &PathBuf| match (layer.canonicalize(), layer.join(&file).canonicalize()) {
                (Ok(layer), Ok(file)) => file.starts_with(layer),
                _ => false,
            };
        off_thread(move || layers.iter().any(has)).await
    }
}

/// A catch-all route responds to the request for a missing file with a page.
fn is_asset(status: u16, response: &str) -> bool {
    let is_html = header(response, "content-type").is_some_and(|it| it.starts_with("text/html"));
    (300..400).contains(&status) || status < 300 && !(is_html && response.contains('<'))
}

/// Whether a link names neither a record nor an action.
fn is_navigation(url: &str) -> bool {
    let url = url.to_ascii_lowercase();
    !url.contains(|c: char| c == '?' || c.is_ascii_digit())
        && !ACTIONS.iter().any(|it| url.contains(it))
}

/// The path of a URL in the page at `base`, unless it names another host.
pub fn local_path(host: &str, base: &str, url: &str) -> Option<String> {
    let url = url.split('#').next()?;
    let (path, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let base = base.split('?').next()?;
    let path = match ["http://", "https://", "//"].iter().find_map(|it| path.strip_prefix(it)) {
        Some(rest) if rest == host => "/".to_owned(),
        Some(rest) => rest.strip_prefix(host).filter(|it| it.starts_with('/'))?.to_owned(),
        None if path.starts_with('/') => path.to_owned(),
        None if path.contains(':') => return None,
        None if path.is_empty() => base.to_owned(),
        None => format!("{}/{path}", base.rsplit_once('/')?.0),
    };
    let mut names = Vec::new();
    for name in path.split('/').skip(1) {
        match name {
            "." => {}
            ".." => _ = names.pop(),
            _ => names.push(name),
        }
    }
    Some(format!("/{}{query}", names.join("/")))
        .filter(|it| it.len() <= MAX_PATH_BYTES && it.bytes().all(|b| b.is_ascii_graphic()))
}

/// Finds an error before the markup of an HTML response, or where it ends. Text in between is
/// content, which may well quote an error.
pub fn error_message(response: &str) -> Option<&'static str> {
    if header(response, "content-type").is_some_and(|it| !it.starts_with("text/html")) {
        return None;
    }
    let body = response.split_once("\r\n\r\n")?.1.to_ascii_lowercase();
    // PHP formats its own errors with these tags.
    let is_formatting = |tag: &str| ["<b>", "</b>", "<br"].iter().any(|it| tag.starts_with(it));
    let mut tags = body.match_indices('<').map(|it| it.0).filter(|at| !is_formatting(&body[*at..]));
    let first = tags.next().unwrap_or(body.len());
    let last = tags.next_back().unwrap_or(first);
    let end = body[last..].split_once('>').filter(|_| response.len() < MAX_ANSWER);
    let end = end.unwrap_or_default().1;
    ERRORS.into_iter().find(|text| body[..first].contains(text) || end.contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_around_the_markup_is_an_error() {
        for (body, is_error) in [
            ("SQLSTATE[HY000] [2002] No such file", true),
            ("Connection failed: x<!DOCTYPE html><p>Shop</p>", true),
            ("<html><ul><br />\n<b>Fatal error</b>: Uncaught in <b>a.php</b><br />", true),
            ("<html><h1>How to fix SQLSTATE[HY000]</h1></html>", false),
            ("<script>alert('Connection failed')</script>", false),
            ("hello", false),
        ] {
            let response = format!("HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\n{body}");
            assert_eq!(error_message(&response).is_some(), is_error, "{body}");
            assert_eq!(error_message(&response.replace("text/html", "application/json")), None);
        }
    }

    #[test]
    fn only_urls_of_the_app_are_followed() {
        for (url, expected) in [
            ("login.php#top", Some("/a/login.php")),
            ("../../c/", Some("/c/")),
            ("?next=http://b.test/", Some("/a/b?next=http://b.test/")),
            ("https://a.test", Some("/")),
            ("https://a.test.b.test/", None),
            ("//b.test/", None),
            ("/a b", None),
        ] {
            assert_eq!(local_path("a.test", "/a/b?x=/", url).as_deref(), expected, "{url}");
        }
    }
}
