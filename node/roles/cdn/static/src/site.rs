//! From a request to a file of one of an app's releases.

use std::collections::BTreeSet;
use std::sync::Arc;

use rung_cdn::Field;

use crate::asset::Compression;
use crate::file_set::FileSet;
use crate::names::{below, decode, extension, is_fingerprinted};
use crate::response::Response;
use crate::rules::Rules;

const INDEX_PAGE: &str = "index.html";
const NOT_FOUND_PAGE: &str = "404.html";

/// The files of a release, which the caller loads on demand.
pub trait Release {
    fn files(&self) -> Availability<'_>;
}

pub enum Availability<'a> {
    Ready(&'a FileSet),
    NotLoaded,
    /// Loading has failed, and no request should wait for another attempt.
    Failed,
}

/// A release with the settings of its `[static]` section.
#[derive(Debug)]
pub struct Mount<R> {
    pub release: Arc<R>,
    pub number: u32,
    /// The files that a purge has withdrawn.
    pub withdrawn: BTreeSet<String>,
    /// Identifies the release in URLs: `PREFIX/@VERSION/NAME`.
    pub version: String,
    /// Without a final slash, so empty for the root.
    pub prefix: String,
    pub fallback: Option<String>,
    pub fallback_except: Vec<String>,
    pub rules: Rules,
}

/// The static files of an app.
#[derive(Debug)]
pub struct Site<R> {
    /// Whether a web process handles the requests that match no file.
    pub has_app: bool,
    pub current: Option<Mount<R>>,
    /// Releases that are being rolled out. Their pages already name their files.
    pub incoming: Vec<Mount<R>>,
    /// Releases whose pages may still be open in browsers.
    pub recent: Vec<Mount<R>>,
    /// The other retained releases. Only their immutable files keep their plain URLs.
    pub older: Vec<Mount<R>>,
}

/// The result of a lookup.
#[derive(Debug)]
pub enum Lookup<'a, R> {
    Response(Response),
    /// The request is for the app.
    Miss,
    /// Load these releases, and look again.
    Load(Vec<&'a Arc<R>>),
    /// Wait for the compression, and look again.
    Compress(Compression),
}

/// A GET or HEAD request.
struct Request<'a> {
    path: &'a [u8],
    /// Empty, or with its `?`.
    query: &'a [u8],
    head_only: bool,
    fields: &'a [Field<'a>],
}

/// Why a file is the response to a request.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Plain,
    Versioned,
    Fallback,
    NotFound,
}

/// The list of a [`Site`] that a release is in.
#[derive(Clone, Copy)]
enum Age {
    Incoming,
    Recent,
    Older,
}

impl<R: Release> Site<R> {
    pub fn mounts(&self) -> impl Iterator<Item = &Mount<R>> {
        self.current.iter().chain(&self.incoming).chain(&self.recent).chain(&self.older)
    }

    /// Finds the response to a GET or HEAD request. `target` is its path and query.
    ///
    /// A request has to look again at most four times: for the current release, for the incoming
    /// and recent ones, for the older ones, and for a compression.
    pub fn look(&self, target: &[u8], head_only: bool, fields: &[Field<'_>]) -> Lookup<'_, R> {
        let query_start = target.iter().position(|byte| *byte == b'?');
        let (path, query) = target.split_at(query_start.unwrap_or(target.len()));
        let request = Request { path, query, head_only, fields };
        let is_below =
            |prefix: &String| decode(path).is_some_and(|it| below(it.as_bytes(), prefix).is_some());
        if self.current.as_ref().is_some_and(|it| it.rules.except.iter().any(is_below)) {
            return Lookup::Miss;
        }
        if let Some((mount, rest)) = self.mounts().find_map(|it| Some((it, it.versioned(path)?))) {
            let found = self.find(mount, rest, Purpose::Versioned, &request);
            return found.unwrap_or_else(|| self.not_found(&request));
        }
        let current = self.current.as_ref().and_then(|it| Some((it, below(path, &it.prefix)?)));
        (current.and_then(|(mount, rest)| self.find(mount, rest, Purpose::Plain, &request)))
            .or_else(|| self.find_in_other_releases(&request))
            .or_else(|| self.fallback(current?.0, &request))
            .unwrap_or_else(|| self.not_found(&request))
    }

    /// `rest` is the path below the prefix.
    fn find<'a>(
        &'a self,
        mount: &'a Mount<R>,
        rest: &[u8],
        purpose: Purpose,
        request: &Request<'_>,
    ) -> Option<Lookup<'a, R>> {
        mount.with_files(|files| {
            let serve = |name: &str| {
                files.get(name)?;
                self.unless_withheld(name, || mount.serve(files, name, purpose, request))
            };
            let decoded = decode(rest)?;
            let name = decoded.strip_prefix('/').unwrap_or(&decoded);
            if decoded.ends_with('/') {
                return serve(&format!("{name}{INDEX_PAGE}"));
            }
            // Static site generators link to `about.html` as `/about`.
            let page = || (!self.has_app).then(|| serve(&format!("{name}.html"))).flatten();
            serve(name).or_else(page).or_else(|| {
                files.get(&format!("{decoded}/{INDEX_PAGE}")[1..])?;
                Some(Lookup::Response(Response::add_slash(request.path, request.query)))
            })
        })
    }

    /// The current release's `.htaccess` also protects the same file in other releases.
    fn unless_withheld<'a>(
        &'a self,
        name: &str,
        serve: impl FnOnce() -> Option<Lookup<'a, R>>,
    ) -> Option<Lookup<'a, R>> {
        let Some(current) = &self.current else { return serve() };
        current.with_files(|files| if files.withholds(name) { None } else { serve() })
    }

    fn find_in_other_releases(&self, request: &Request<'_>) -> Option<Lookup<'_, R>> {
        let incoming = self.incoming.iter().map(|mount| (mount, Age::Incoming));
        let recent = self.recent.iter().map(|mount| (mount, Age::Recent));
        let older = self.older.iter().map(|mount| (mount, Age::Older));
        self.find_among(incoming.chain(recent), request).or_else(|| self.find_among(older, request))
    }

    fn find_among<'a>(
        &'a self,
        mounts: impl Iterator<Item = (&'a Mount<R>, Age)>,
        request: &Request<'_>,
    ) -> Option<Lookup<'a, R>> {
        let mut not_loaded = Vec::new();
        for (mount, age) in mounts {
            let rest = below(request.path, &mount.prefix).and_then(|rest| rest.get(1..));
            let Some(name) = rest.and_then(decode) else { continue };
            let is_reachable = || self.keeps_plain_url(mount, age, &name);
            match mount.release.files() {
                _ if mount.withdrawn.contains(&name) => {}
                Availability::Ready(files) if files.get(&name).is_some() && is_reachable() => {
                    return self.unless_withheld(&name, || {
                        mount.serve(files, &name, Purpose::Plain, request)
                    });
                }
                // The app's routes must not stall while a deploy unpacks the next release.
                Availability::NotLoaded
                    if mount.prefix.is_empty() && extension(&name).is_none() => {}
                Availability::NotLoaded if is_reachable() => not_loaded.push(&mount.release),
                _ => {}
            }
        }
        (!not_loaded.is_empty()).then_some(Lookup::Load(not_loaded))
    }

    fn keeps_plain_url(&self, mount: &Mount<R>, age: Age, name: &str) -> bool {
        match (age, mount.rules.is_immutable(name)) {
            (Age::Incoming, _) => true,
            (_, Some(is_immutable)) => is_immutable,
            (Age::Older, None) => false,
            // The deploy that first declares the files already protects the pages that are open.
            (Age::Recent, None) => {
                let current = self.current.as_ref().filter(|it| it.prefix == mount.prefix);
                is_fingerprinted(name)
                    || current.and_then(|it| it.rules.is_immutable(name)) == Some(true)
            }
        }
    }

    /// The page of a single-page app, if the request is for one of its routes.
    fn fallback<'a>(&self, mount: &'a Mount<R>, request: &Request<'_>) -> Option<Lookup<'a, R>> {
        let page = mount.fallback.as_ref()?;
        let path = decode(request.path)?;
        let is_excepted = |prefix: &String| below(path.as_bytes(), prefix).is_some();
        // Link previews and crawlers accept `*/*`. So do API calls, which need the app.
        let is_route = request.accepts_html() || (!self.has_app && extension(&path).is_none());
        if !is_route || path.contains("/.") || mount.fallback_except.iter().any(is_excepted) {
            return None;
        }
        mount.with_files(|files| mount.serve(files, page, Purpose::Fallback, request))
    }

    fn not_found(&self, request: &Request<'_>) -> Lookup<'_, R> {
        if self.has_app {
            return Lookup::Miss;
        }
        let page = self.current.as_ref().and_then(|mount| {
            mount.with_files(|files| mount.serve(files, NOT_FOUND_PAGE, Purpose::NotFound, request))
        });
        page.unwrap_or_else(|| Lookup::Response(Response::not_found(request.head_only)))
    }
}

impl<R: Release> Mount<R> {
    /// The rest of a path that starts with `PREFIX/@VERSION`.
    pub(crate) fn versioned<'a>(&self, path: &'a [u8]) -> Option<&'a [u8]> {
        below(path.strip_prefix(self.prefix.as_bytes())?.strip_prefix(b"/@")?, &self.version)
    }

    /// Unless the files are loaded, nothing can be concluded about which of them exist.
    fn with_files<'a>(
        &'a self,
        find: impl FnOnce(&FileSet) -> Option<Lookup<'a, R>>,
    ) -> Option<Lookup<'a, R>> {
        match self.release.files() {
            Availability::Ready(files) => find(files),
            Availability::NotLoaded => Some(Lookup::Load(vec![&self.release])),
            Availability::Failed => Some(Lookup::Miss),
        }
    }

    fn serve(
        &self,
        files: &FileSet,
        name: &str,
        purpose: Purpose,
        request: &Request<'_>,
    ) -> Option<Lookup<'_, R>> {
        let variant = match files
            .get(name)
            .filter(|_| !self.withdrawn.contains(name))?
            .select(request.fields)
        {
            Ok(variant) => variant,
            Err(compression) => return Some(Lookup::Compress(compression)),
        };
        // Conditions and ranges do not apply to an error page.
        let fields = if purpose == Purpose::NotFound { &[] } else { request.fields };
        let rules = &self.rules;
        let is_immutable = purpose != Purpose::Fallback && rules.is_immutable(name) == Some(true);
        let headers = if is_immutable { &rules.immutable_headers } else { &rules.headers };
        let mut response = variant.respond(
            fields,
            request.head_only,
            is_immutable || purpose == Purpose::Versioned,
        );
        if rules.omits_charset {
            response.remove_charset();
        }
        response.add_headers(&headers.lines);
        if let (Purpose::Plain | Purpose::Fallback, Some(value)) = (purpose, &headers.cache_control)
        {
            response.replace_cache_control(value);
        }
        match purpose {
            Purpose::Fallback => response.vary_by_accept(),
            Purpose::NotFound => response.set_status_not_found(),
            Purpose::Plain | Purpose::Versioned => {}
        }
        Some(Lookup::Response(response))
    }
}

impl Request<'_> {
    fn accepts_html(&self) -> bool {
        let accept = self.fields.iter().filter(|(name, _)| name.eq_ignore_ascii_case(b"accept"));
        let mut types = accept.flat_map(|(_, value)| value.split(|byte| b",;".contains(byte)));
        types.any(|essence| essence.trim_ascii().eq_ignore_ascii_case(b"text/html"))
    }
}
