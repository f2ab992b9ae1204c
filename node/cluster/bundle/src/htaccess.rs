//! The `.htaccess` directives with which apps protect files or hide `.php`. Others are ignored.
//!
//! The PHP server evaluates them for each request, and `[static]` once for each file.

mod rewrite;
mod rules;
mod static_site;
mod syntax;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use http::request::Parts;

pub use self::rewrite::Diversion;
pub use self::static_site::{Layout, StaticRules};
use self::syntax::{Directive, groups, is_match};

const MAX_BYTES: u64 = 1024 * 1024;
/// An address that no rule admits by name (RFC 5737).
const VISITOR: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
/// The extensions of what a site needs to show its pages.
const PAGE_FILES: &str = "avif css gif ico jpeg jpg js mjs php png svg ttf webp woff woff2";
/// A variable, an operator, and a string or a regular expression with its flag.
const COMPARISON: &str =
    r"^%\{([\w:-]+)\} *([=!])(?:= *'([^']*)'|~ *(?:m#([^#]*)#|/([^/]*)/)(i?))$";

/// What the rules can test about a request.
pub struct Request {
    pub head: Parts,
    pub client: IpAddr,
    /// Whether access may depend on the client's identity, so that no shared cache may store the response.
    pub is_personal: Cell<bool>,
}

impl Request {
    pub fn new(head: Parts, peer: IpAddr) -> Self {
        let forwarded =
            head.headers.get("x-forwarded-for").and_then(|it| it.to_str().ok()?.parse().ok());
        Self {
            head,
            client: forwarded.unwrap_or(peer).to_canonical(),
            is_personal: Cell::new(false),
        }
    }

    pub fn header(&self, name: &str) -> String {
        let value = self.head.headers.get(name).map(|it| it.as_bytes());
        String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
    }
}

/// The rules on one path, for one request.
pub struct Access<'a> {
    request: &'a Request,
    root: &'a Path,
    /// For `[static]`, the URL path of `root`.
    static_prefix: Option<&'a str>,
    /// Decoded, and without empty segments.
    path: String,
    pub query: String,
    /// The path on disk, up to the first name that is not a directory.
    pub file: PathBuf,
    name: String,
    /// The URL path and the directives of each directory, from the top.
    levels: Rc<[(String, Rc<[Directive]>)]>,
    env: BTreeMap<String, String>,
    /// A denial under a condition that cannot be evaluated always applies to such a file.
    pub is_data_file: bool,
    /// Set if a file was unreadable or too large, which denies everything.
    is_incomplete: bool,
    /// Whether a rule has ended all rewriting.
    pub is_final: bool,
}

impl<'a> Access<'a> {
    /// `path` is decoded, and has no `..`.
    pub fn open(root: &'a Path, request: &'a Request, path: &[u8]) -> Self {
        let method = request.head.method.as_str();
        Self::with_reader(root, None, request, path, |it| syntax::parse(&read(it)?, method))
    }

    fn with_reader(
        root: &'a Path,
        static_prefix: Option<&'a str>,
        request: &'a Request,
        path: &[u8],
        mut read: impl FnMut(&Path) -> Option<Rc<[Directive]>>,
    ) -> Self {
        let mut names = path.split(|it| *it == b'/').filter(|it| !matches!(*it, b"" | b"."));
        let mut base = static_prefix.unwrap_or_default().to_owned();
        let mut normal = base.clone();
        normal.extend(names.clone().flat_map(|it| ["/".into(), String::from_utf8_lossy(it)]));
        normal.extend(path.ends_with(b"/").then_some('/'));
        let (mut file, mut name) = (root.to_owned(), String::new());
        let (mut levels, mut is_incomplete) = (Vec::new(), false);
        while levels.is_empty() || file.is_dir() {
            base = format!("{base}{}/", std::mem::take(&mut name));
            let parsed = read(&file);
            is_incomplete |= parsed.is_none();
            levels.push((base.clone(), parsed.unwrap_or_default()));
            let Some(next) = names.next() else { break };
            file.push(OsStr::from_bytes(next));
            name = String::from_utf8_lossy(next).into_owned();
        }
        let is_page_file = PAGE_FILES.split(' ').any(|it| file.extension() == Some(OsStr::new(it)))
            || static_prefix.is_some()
                && file.extension().is_some_and(|it| it == "html" || it == "htm");
        let mut access = Self {
            request,
            root,
            static_prefix,
            path: normal,
            query: request.head.uri.query().unwrap_or_default().to_owned(),
            is_data_file: !is_page_file && file.is_file(),
            file,
            name,
            levels: levels.into(),
            env: BTreeMap::new(),
            is_incomplete,
            is_final: false,
        };
        for directive in access.levels.clone().iter().flat_map(|it| it.1.iter()) {
            access.set_env_if(directive);
        }
        access
    }

    fn directives(&self) -> impl DoubleEndedIterator<Item = &Directive> {
        self.levels.iter().flat_map(|(_, directives)| directives.iter())
    }

    fn set_env_if(&mut self, it: &Directive) -> Option<()> {
        let (subject, first) = match it.name.trim_end_matches("nocase") {
            "browsermatch" => ("user-agent", 0),
            "setenvif" => (it.argument(0), 1),
            _ => return None,
        };
        let value = self.variable(subject).unwrap_or_else(|| self.request.header(subject));
        is_match(it.argument(first), it.name.ends_with("nocase"), &value)?.then(|| {
            for assignment in it.arguments.iter().skip(first + 1) {
                let (name, value) = assignment.split_once('=').unwrap_or((assignment, "1"));
                self.set(name, value.to_owned());
            }
        })
    }

    /// Sets an environment variable for later rules. `!NAME` removes it.
    pub fn set(&mut self, name: &str, value: String) {
        match name.strip_prefix('!') {
            Some(name) => self.env.remove(&name.to_ascii_uppercase()),
            None => self.env.insert(name.to_ascii_uppercase(), value),
        };
    }

    fn variable(&self, name: &str) -> Option<String> {
        let (name, request, head) = (name.to_ascii_uppercase(), self.request, &self.request.head);
        let is_https = request.header("x-forwarded-proto") == "https";
        let by_scheme =
            |secure: &str, plain: &str| if is_https { secure } else { plain }.to_owned();
        if name == "REMOTE_ADDR" || name.ends_with("COOKIE") {
            request.is_personal.set(true);
        }
        Some(match name.as_str() {
            "REQUEST_URI" => self.path.clone(),
            "QUERY_STRING" => self.query.clone(),
            "REQUEST_FILENAME" | "SCRIPT_FILENAME" => self.file.display().to_string(),
            "DOCUMENT_ROOT" => self
                .root
                .to_string_lossy()
                .strip_suffix(self.static_prefix.unwrap_or(""))?
                .to_owned(),
            "REQUEST_METHOD" => head.method.to_string(),
            "THE_REQUEST" => format!("{} {} HTTP/1.1", head.method, head.uri),
            "REMOTE_ADDR" => request.client.to_string(),
            "REMOTE_HOST" if self.static_prefix.is_some() => request.client.to_string(),
            "SERVER_NAME" => request.header("host").split(':').next()?.to_owned(),
            "HTTPS" => by_scheme("on", "off"),
            "REQUEST_SCHEME" => by_scheme("https", "http"),
            "SERVER_PORT" => by_scheme("443", "80"),
            _ if name.starts_with("ENV:") => self.env.get(&name[4..]).cloned().unwrap_or_default(),
            _ => request
                .header(&name.strip_prefix("HTTP")?.strip_prefix([':', '_'])?.replace('_', "-")),
        })
    }

    /// `None` unless the expression is a single comparison.
    fn expression(&self, text: &str) -> Option<bool> {
        let found = groups(COMPARISON, false, text.trim())?;
        let [_, name, operator, string, first, second, flag, ..] = &found[..] else { return None };
        let (value, pattern) = (self.variable(name)?, format!("{first}{second}"));
        let holds = if pattern.is_empty() {
            value == *string
        } else {
            is_match(&pattern, flag == "i", &value)?
        };
        Some(holds == (operator == "="))
    }
}

/// `None` if a directory's file is unreadable, too large, or broken UTF-16.
fn read(directory: &Path) -> Option<String> {
    let (path, mut bytes) = (directory.join(".htaccess"), Vec::new());
    if path.is_file() {
        File::open(path).ok()?.take(MAX_BYTES).read_to_end(&mut bytes).ok()?;
    }
    let (text, error) = rung_text::decode_lossy(&rung_text::stored(&bytes));
    let is_broken = error.is_some_and(|it| it.cause == rung_text::Cause::BrokenUtf16);
    (bytes.len() as u64 != MAX_BYTES && !is_broken).then_some(text)
}

/// Calls `judge` with the rules of one `.htaccess` file for a file in its directory.
fn with_text<T>(htaccess: &str, name: &str, judge: impl FnOnce(Access<'_>) -> T) -> T {
    let request = Request::new(http::Request::new(()).into_parts().0, VISITOR);
    let read = |_: &Path| syntax::parse(htaccess, "GET");
    judge(Access::with_reader(Path::new("/dev/null"), None, &request, name.as_bytes(), read))
}

/// Whether an `.htaccess` file withholds a file in its directory. The entry point for fuzzing.
pub fn denies(htaccess: &str, name: &str) -> bool {
    with_text(htaccess, name, |mut access| access.denies() || access.diversion().is_some())
}

/// The line number of the first `<If>` that may deny access and cannot be evaluated.
pub fn unevaluable_denial(htaccess: &str) -> Option<usize> {
    with_text(htaccess, "", |access| access.unevaluable_denial(&access.levels.first()?.1, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_sections_match_names() {
        for (tag, denied, served) in [
            (r"Files a\.db", r"a\.db", "a.db"),
            (r"FilesMatch ini\Z", "a.ini", "ini.css"),
            ("Files Data.db", "Data.db", "data.db"),
            ("files '*.[a-c]?'", "x\n.b1", "x.d1"),
            ("Files \"a b+[!0]\"", "a b+1", "a b+0"),
            (r#"Files ~ "\\.ini$""#, "a.ini", "mini"),
            (r#"FilesMatch "(?i)\.(sql|log)$" "#, "A.SQL", "a.sql.png"),
            (r"FilesMatch ^(?!index\.php$).*\.php$", "a.php", "index.php"),
            ("FilesMatch \"^(a|\\\r\nb)$\"", "b", "c"),
        ] {
            for rule in ["Require all denied", "Order allow,deny", "<Limit GET>\nDeny from all"] {
                let text = format!("<{tag}>\n{rule}");
                assert!(denies(&text, denied) && !denies(&text, served), "{text}");
            }
        }
    }

    #[test]
    fn a_grant_overrides_only_a_denial_of_its_kind_and_needs_a_valid_pattern() {
        let section = |pattern, rule| format!("<FilesMatch {pattern}>\nRequire all {rule}\n</a>\n");
        assert!(!denies(&(section("a", "granted") + "Require all denied"), "a"));
        assert!(denies(&(section("a", "granted") + "Deny from all"), "a"));
        assert!(denies(&(section("(", "granted") + "Require all denied"), "a"));
        assert!(denies(&section("(", "denied"), "a"));
    }

    #[test]
    fn a_denial_under_a_condition_that_cannot_be_evaluated_is_found() {
        let line = |rules: &str| {
            let text = rules.replace("SIMPLE", "\"%{HTTPS} == 'on'\"").replace("; ", "\n");
            unevaluable_denial(&format!("# comment\nOptions \\\n-Indexes\n{text}"))
        };
        for rules in [
            "<If \"a && b\">; Require all denied; </If>",
            "<If \"-R '10.0.0.0/8'\">; Require all granted; </If>; <Else>; Deny from all; </Else>",
            "<IfDefine A>; <Files a.php>; Require ip 10; </Files>; </IfDefine>",
            "<If \"a && b\">; RewriteRule \\.php$ - [F]; </If>",
            "<If \"a && b\">; Redirect 404 /admin; </If>",
        ] {
            assert_eq!(line(rules), Some(4), "{rules}");
        }
        for rules in [
            "<If SIMPLE>; Require all denied; </If>; <Else>; Require all denied; </Else>",
            "<If \"a && b\">; Header set A b; Redirect 301 / /a; </If>; <Files a>; Deny from all",
            "<IfModule mod_authz_core.c>; Require all denied; </IfModule>",
        ] {
            assert_eq!(line(rules), None, "{rules}");
        }
    }

    #[test]
    fn a_stored_denial_applies_in_any_encoding() {
        let folder = tempfile::tempdir().unwrap();
        let rules = "<Files a>\r\nDeny from all\r\n</Files>\r\n";
        let utf16: Vec<u8> = rules.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let request = Request::new(http::Request::new(()).into_parts().0, VISITOR);
        for (bytes, denies_all) in [
            ([b"# f\xfcr\n", rules.as_bytes()].concat(), false),
            ([rules.as_bytes(), b"\0"].concat(), false),
            ([b"\xff\xfe", &utf16[..]].concat(), false),
            ([b"\xff\xfe", &utf16[..], b"\nDeny from all\n"].concat(), true),
            (utf16, false),
        ] {
            std::fs::write(folder.path().join(".htaccess"), &bytes).unwrap();
            let denied = [b"a", b"b"].map(|it| Access::open(folder.path(), &request, it).denies());
            assert_eq!(denied, [true, denies_all], "{}", bytes.escape_ascii());
        }
    }

    proptest::proptest! {
        #[test]
        fn any_nesting_is_accepted(text in "((</?(Files|IfModule) ?[*a]?>|Deny from all|.{0,9})\n){0,20}") {
            assert!(!denies(&text, "a") || text.contains("Deny from all") || text.to_lowercase().contains("re"));
            assert!(denies(&format!("Deny from all\n{text}"), "a"));
        }
    }
}
