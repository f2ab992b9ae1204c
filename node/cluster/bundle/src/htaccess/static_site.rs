//! Which files of a `[static]` directory Apache would not serve to an anonymous browser.
//!
//! Load balancers serve the same file to everyone, so a rule that admits only some clients
//! withholds the file from all.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::syntax::{self, Directive};
use super::{Access, Request, VISITOR, read};
use crate::Manifest;

/// Bounds the time that the rules of one release take. Files beyond it are withheld.
const MAX_DURATION: Duration = Duration::from_secs(120);
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'#').add(b'?');

/// Where a site's static files are, and under which URL.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Layout {
    /// Relative to the release.
    pub dir: String,
    /// The top directory whose rules apply: `dir`, or a PHP app's document root above it.
    root: String,
    /// The URL path of `root`, without a final slash.
    prefix: String,
    host: String,
}

impl Layout {
    /// `None` without `[static]`.
    pub fn of(manifest: &Manifest) -> Option<Self> {
        let files = manifest.files.as_ref()?;
        let dir = files.dir.trim_start_matches('/').to_owned();
        let is_above =
            |root: &&String| dir != **root && (*root == "." || Path::new(&dir).starts_with(root));
        let (root, prefix) = match manifest.web.document_root.as_ref().filter(is_above) {
            Some(root) => (root.clone(), String::new()),
            None => (dir.clone(), files.path.clone()),
        };
        Some(Self { dir, root, prefix, host: manifest.domain.clone() })
    }

    /// Relative to the release.
    pub fn root(&self) -> &str {
        &self.root
    }
}

/// The rules of an unpacked release. Each `.htaccess` file is read once.
pub struct StaticRules<'a> {
    release: &'a Path,
    root: PathBuf,
    layout: &'a Layout,
    parsed: HashMap<PathBuf, Option<Rc<[Directive]>>>,
    deadline: Instant,
}

impl<'a> StaticRules<'a> {
    /// `release` is a canonical path.
    pub fn new(release: &'a Path, layout: &'a Layout) -> Self {
        let root = release.join(&layout.root).components().collect();
        let deadline = Instant::now() + MAX_DURATION;
        Self { release, root, layout, parsed: HashMap::new(), deadline }
    }

    /// Whether a file is denied, or replaced by a redirect or by another file such as a script that
    /// checks a login. `name` is relative to the static directory.
    pub fn withholds(&mut self, name: &str) -> bool {
        let Layout { dir, root, prefix, .. } = self.layout;
        let has_rules = |it: &Option<Rc<[Directive]>>| it.as_ref().is_none_or(|it| !it.is_empty());
        if Instant::now() > self.deadline && self.parsed.values().any(has_rules) {
            return true;
        }
        let path = Path::new(dir).strip_prefix(root).unwrap_or(Path::new(dir)).join(name);
        let path = path.to_string_lossy();
        let request = self.request(&path);
        let (release, parsed) = (self.release, &mut self.parsed);
        let read = |directory: &Path| {
            parsed.entry(directory.to_owned()).or_insert_with(|| parse(release, directory)).clone()
        };
        let mut access =
            Access::with_reader(&self.root, Some(prefix), &request, path.as_bytes(), read);
        access.denies() || access.diversion().is_some()
    }

    /// The request of a visitor who follows a link of the site, and so passes the usual rules
    /// against bots and hotlinking. Sites that hide `.html` refuse requests with that extension.
    fn request(&self, path: &str) -> Request {
        let Layout { prefix, host, .. } = self.layout;
        let path = utf8_percent_encode(path.strip_suffix(".html").unwrap_or(path), ESCAPED);
        let request = http::Request::get(format!("{prefix}/{path}"))
            .header("host", host)
            .header("referer", format!("https://{host}/"))
            .header(
                "user-agent",
                "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
            )
            .header("accept", "*/*")
            .header("accept-language", "en")
            .header("x-forwarded-proto", "https");
        Request::new(request.body(()).unwrap_or_default().into_parts().0, VISITOR)
    }
}

/// `None`, which denies everything, also for a link that leaves the release.
fn parse(release: &Path, directory: &Path) -> Option<Rc<[Directive]>> {
    let file = directory.join(".htaccess").canonicalize();
    let is_outside = file.is_ok_and(|it| !it.starts_with(release));
    if is_outside { None } else { syntax::parse(&read(directory)?, "GET") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SITE: &str = "[static]\ndir = 'site'";
    const FILES: [&str; 5] = ["index.html", "a.js", "a.pdf", "sub/a.html", "sub/a.png"];

    /// The withheld files of a site with one `.htaccess` file, whose lines `; ` separates.
    fn withheld(sections: &str, directory: &str, rules: &str) -> Vec<&'static str> {
        let folder = tempfile::tempdir().unwrap();
        let release = folder.path().canonicalize().unwrap();
        std::fs::create_dir_all(release.join("site/sub")).unwrap();
        for name in FILES {
            std::fs::write(release.join("site").join(name), "").unwrap();
        }
        std::fs::write(release.join(directory).join(".htaccess"), rules.replace("; ", "\n"))
            .unwrap();
        let manifest = format!("name = 'a'\ndomain = 'a.test'\n{sections}");
        let layout = Layout::of(&crate::parse_manifest(&manifest).unwrap()).unwrap();
        let mut rules = StaticRules::new(&release, &layout);
        FILES.into_iter().filter(|name| rules.withholds(name)).collect()
    }

    #[test]
    fn files_that_not_everyone_may_read_are_withheld() {
        for (directory, rules) in [
            ("site/sub", "AuthType Basic; Require valid-user"),
            ("site/sub", "Order deny,allow; Deny from all; Allow from 10.0.0.0/8"),
            ("site/sub", "<If \"! -R '10.0.0.0/8'\">; Require all denied; </If>"),
            (
                "site/sub",
                "<If \"%{HTTP:X-Key} != 'a'\">; RewriteEngine On; RewriteRule ^ - [F]; </If>",
            ),
            ("site", "RedirectMatch 404 ^/sub/"),
            ("site", "RewriteEngine On; RewriteRule ^sub/ download.php [L]"),
            (
                "site",
                "RewriteEngine On; RewriteCond %{HTTP_COOKIE} !member; RewriteRule ^sub /login [R]",
            ),
        ] {
            assert_eq!(withheld(SITE, directory, rules), FILES[3..], "{rules}");
        }
        let login =
            "RewriteEngine On; RewriteCond %{HTTP_COOKIE} !member; RewriteRule ^ /login [R]";
        assert_eq!(withheld(SITE, "site", login), FILES);
        let below = format!("{SITE}\npath = '/docs'");
        assert_eq!(withheld(&below, "site", "RedirectMatch 404 ^/docs/sub/"), FILES[3..]);
        let php = format!("web.document_root = '.'\n{SITE}");
        assert_eq!(withheld(&php, ".", "<Files *.pdf>; Require all denied; </Files>"), ["a.pdf"]);
    }

    #[test]
    fn boilerplate_withholds_nothing() {
        for rules in [
            r"<FilesMatch \.(bak|ini|log|sql)$>; Require all denied; </FilesMatch>",
            "RewriteCond %{REQUEST_FILENAME} !-f; RewriteRule . /index.html [L]",
            "RewriteCond %{DOCUMENT_ROOT}%{REQUEST_URI} -f; RewriteRule ^ - [L]; RewriteRule ^ /index.html",
            "RewriteCond %{HTTPS} off; RewriteRule ^ - [F]",
            r"RewriteCond %{HTTP_HOST} !^www\.; RewriteRule (.*) https://www.a.test/$1 [R=301]",
            "RewriteCond %{HTTP_HOST} !^b; RewriteRule (.*) https://b.test/blog/$1 [R=301]",
            "RewriteCond %{HTTP_USER_AGENT} ^$ [OR]; RewriteCond %{REMOTE_HOST} spam; RewriteRule ^ - [F]",
            r"RewriteCond %{HTTP_REFERER} !^https://a\.test; RewriteRule \.png$ - [F]",
            r"RewriteCond %{THE_REQUEST} \.html; RewriteRule ^ - [R=404]",
            "<RequireAll>; Require all granted; Require not ip 203.0.113.9; </RequireAll>",
        ] {
            let found = withheld(SITE, "site", &format!("RewriteEngine On; {rules}"));
            assert_eq!(found, [""; 0], "{rules}");
        }
        assert_eq!(withheld(SITE, ".", "Require all denied"), [""; 0], "it is above the site");
        let bots = "<If \"%{HTTP_USER_AGENT} -strmatch '*bot*'\">; Require all denied; </If>";
        assert_eq!(withheld(SITE, "site", bots), ["a.pdf"], "a running site keeps its pages");
    }
}
