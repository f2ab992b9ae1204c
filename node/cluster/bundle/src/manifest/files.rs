//! `[static]`: files that load balancers and edges serve without a process.

use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::{Manifest, ManifestError, Reader};

mod rules;

pub use rules::FileRules;

/// Longest path, in bytes.
const MAX_PATH: usize = 1024;
const MAX_EXCLUDED: usize = 32;

/// Files of an app that the section `[static]` names.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Files {
    /// Their folder in the app's, or its absolute path in an image.
    pub dir: String,
    /// Their URL prefix, without a final slash. Empty for the root of the site.
    pub path: String,
    /// The page of a single-page app, relative to `dir`. It is served for routes that are no file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<String>,
    /// URL prefixes, without a final slash, that never get the fallback page.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fallback_except: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules: Option<Box<FileRules>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawFiles {
    dir: Spanned<String>,
    path: Option<Spanned<String>>,
    fallback: Option<Spanned<String>>,
    fallback_except: Option<Spanned<Vec<String>>>,
    except: Option<Spanned<Vec<String>>>,
    immutable: Option<Spanned<rules::RawImmutable>>,
    headers: Option<rules::RawHeaders>,
    immutable_headers: Option<rules::RawHeaders>,
    charset: Option<bool>,
}

impl Files {
    /// Whether `dir` is the app's folder itself.
    pub fn is_whole_folder(&self) -> bool {
        self.dir == "."
    }
}

impl Manifest {
    /// Whether load balancers route requests to the app: it has web processes or static files.
    pub fn has_site(&self) -> bool {
        (self.has_web() && !self.is_private()) || (self.files.is_some() && !self.domain.is_empty())
    }

    /// Its static files, unless they are in a shared directory.
    pub fn release_files(&self) -> Option<&Files> {
        self.files
            .as_ref()
            .filter(|files| !self.local_bucket().is_some_and(|it| it.shares(&files.dir)))
    }

    /// Neither an image's directory nor a shared one, which is read from the bucket on each
    /// request, can be a whole site.
    pub(super) fn check_static(&self) -> Result<(), ManifestError> {
        if self.files.is_some() && self.image.is_some() && !self.has_web() {
            let message = "[static] in an image needs a web process; add `domain` and [web]";
            return Err(ManifestError { line: None, message: message.to_owned() });
        }
        let Some((files, bucket)) = self.files.as_ref().zip(self.local_bucket()) else {
            return Ok(());
        };
        let needs_release =
            files.path.is_empty() || files.fallback.is_some() || files.rules.is_some();
        if bucket.shares(&files.dir) && needs_release {
            let message = "[static] in a shared directory needs a `path` such as \"/media\", \
                           and cannot have a `fallback`, `immutable` or `headers`";
            return Err(ManifestError { line: None, message: message.to_owned() });
        }
        Ok(())
    }
}

/// `has_processes` decides the default path: a site without processes is served at the root.
pub(super) fn files(
    reader: Reader<'_>,
    raw: &RawFiles,
    has_processes: bool,
    has_image: bool,
) -> Result<Files, ManifestError> {
    let dir = reader.read(&raw.dir, |dir| match dir.trim_end_matches('/') {
        dir if has_image => prefix(dir).ok_or_else(|| {
            "expected an absolute path in the image, such as \"/app/public\"".to_owned()
        }),
        "." if has_processes => Err("\".\" would publish the app's code; name a subfolder".into()),
        dir if dir == "." || is_relative(dir) => Ok(dir.to_owned()),
        _ => Err("expected a folder of the app, such as \"static\" or \"web/public\"".to_owned()),
    })?;
    let path = reader.optional(&raw.path, |path| match path.as_str() {
        "/" => Ok(String::new()),
        path => prefix(path).ok_or_else(|| "expected a path such as \"/\" or \"/assets\"".into()),
    })?;
    let fallback = reader.optional(&raw.fallback, |page| {
        let page = page.strip_prefix('/').unwrap_or(page.as_str());
        match is_relative(page) && !page.split('/').any(|part| part.starts_with('.')) {
            true => Ok(page.to_owned()),
            false => Err("expected a file in `dir`, such as \"index.html\"".to_owned()),
        }
    })?;
    let except = reader.optional(&raw.fallback_except, |paths| {
        if fallback.is_none() {
            return Err("`fallback_except` needs a `fallback`".to_owned());
        }
        prefixes(paths)
    })?;
    let default_path = if has_processes { "/static" } else { "" };
    Ok(Files {
        dir,
        path: path.unwrap_or_else(|| default_path.to_owned()),
        fallback,
        fallback_except: except.unwrap_or_default(),
        rules: rules::rules(reader, raw, has_processes)?.map(Box::new),
    })
}

fn prefixes(paths: &[String]) -> Result<Vec<String>, String> {
    let prefixes: Option<Vec<String>> = paths.iter().map(|path| prefix(path)).collect();
    prefixes.filter(|all| all.len() <= MAX_EXCLUDED).ok_or_else(|| {
        format!("expected at most {MAX_EXCLUDED} paths, such as [\"/api\", \"/login\"]")
    })
}

/// An absolute path other than the root, without its final slash.
fn prefix(path: &str) -> Option<String> {
    let path = path.trim_end_matches('/');
    path.strip_prefix('/').is_some_and(is_relative).then(|| path.to_owned())
}

fn is_relative(path: &str) -> bool {
    let is_name = |part: &str| {
        let letters =
            part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        letters && !part.is_empty() && part != "." && part != ".."
    };
    path.len() <= MAX_PATH && path.split('/').all(is_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_manifest;

    const WEB: &str = "[web]\ncommand = 'x'\n";

    fn read(sections: &str) -> Result<Manifest, ManifestError> {
        parse_manifest(&format!("name = 'a'\ndomain = 'a.test'\n{sections}"))
    }

    #[test]
    fn a_fallback_is_a_file_in_the_folder() {
        let files = |keys: &str| read(&format!("{WEB}[static]\ndir = 'dist'\n{keys}"));
        let manifest = files("fallback = '/app.html'\nfallback_except = ['/api/']").unwrap();
        let parsed = manifest.files.unwrap();
        assert_eq!(parsed.fallback.as_deref(), Some("app.html"));
        assert_eq!(parsed.fallback_except, ["/api"]);
        for bad in [
            "fallback = '../index.html'",
            "fallback = '.env'",
            "fallback_except = ['/api']",
            "fallback_except = ['api']\nfallback = 'index.html'",
            "path = ''",
        ] {
            assert_eq!(files(bad).unwrap_err().line, Some(7), "{bad}");
        }
        assert!(files("path = '/'\n[files]\ndirs = ['dist']").is_err());
    }

    #[test]
    fn only_a_site_without_processes_may_publish_its_whole_folder() {
        assert!(read("[static]\ndir = '.'").is_ok());
        assert!(read(&format!("{WEB}[static]\ndir = '.'")).is_err());
    }

    #[test]
    fn rules_are_checked() {
        let parse = |keys: &str| read(&format!("{WEB}[static]\ndir = 'dist'\n{keys}"));
        for keys in ["immutable = false", "immutable = ['a/']", "headers = {}", "headers.A = 'b'"] {
            assert!(parse(keys).is_ok(), "{keys}");
        }
        assert!(parse("charset = true").is_ok());
        for bad in [
            "immutable = 'a'",
            "immutable = ['../a']",
            "headers.Content-Length = '1'",
            "headers.'a: b' = 'c'",
            r#"headers.A = "b\r\nC: d""#,
            "headers = { A = 'b', a = 'c' }",
            &format!("headers.A = '{}'", "b".repeat(4096)),
        ] {
            assert_eq!(parse(bad).unwrap_err().line, Some(7), "{bad}");
        }
        assert!(parse("immutable_headers.A = 'b'").is_err());
        assert!(parse("immutable = true\n[files]\ndirs = ['dist']").is_err());
    }

    #[test]
    fn the_directory_of_an_image_is_absolute() {
        let image = format!("[image]\nlayer = '{}'", "0".repeat(64));
        let parse = |web: &str, dir: &str| read(&format!("{web}[static]\ndir = '{dir}'\n{image}"));
        assert!(parse(WEB, "/app/.next/static/").is_ok());
        assert!(parse("", "/app").is_err());
        for bad in ["dist", ".", "/", "/app/.."] {
            assert_eq!(parse(WEB, bad).unwrap_err().line, Some(6), "{bad}");
        }
    }

    #[test]
    fn a_site_needs_no_process() {
        for web in ["", "[web]\nhttps = 'redirect'\n"] {
            let site = read(&format!("{web}[static]\ndir = 'dist'")).unwrap();
            assert!(site.has_site() && !site.has_web());
            assert_eq!(site.web.instances.max, 0);
            assert_eq!(site.web.https_only, !web.is_empty());
            assert_eq!(site.files.unwrap().path, "");
        }
        let error = read("[web]\ninstances = 2\n[static]\ndir = 'dist'").unwrap_err();
        assert!(error.message.contains("`command`"), "{error}");
        let error = parse_manifest("name = 'a'\n[static]\ndir = 'dist'").unwrap_err();
        assert!(error.message.contains("`domain`"), "{error}");
    }
}
