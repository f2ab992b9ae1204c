//! The `.htaccess` directives with which apps protect files or hide `.php`. Others are ignored.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use fancy_regex::Regex;

const MAX_BYTES: u64 = 1024 * 1024;
/// The limit of the file sections on one path, and of the cached patterns.
const MAX_PATTERNS: usize = 512;

/// The directives of a directory or of one file section. `None` inherits.
#[derive(Clone, Copy, Default, PartialEq)]
struct Rule {
    /// Whether `Require` denies access.
    require: Option<bool>,
    /// Whether `Order`, `Allow` and `Deny` do. Apache checks both kinds independently.
    legacy: Option<bool>,
    /// `php_flag engine off`, as found in upload directories.
    no_scripts: bool,
}

impl Rule {
    fn parse(lines: &[Vec<String>]) -> Rule {
        let (mut rule, mut allows, mut denies, mut allow_first) =
            (Rule::default(), false, false, false);
        for line in lines {
            match line.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                ["require", "all", "granted", ..] => rule.require = rule.require.or(Some(false)),
                ["require", "not", ..] => {}
                // Logins and address lists are not checked, so what they protect stays closed.
                ["require", _, ..] => rule.require = Some(true),
                ["allow", "from", "all", ..] => allows = true,
                ["deny", "from", "all", ..] => denies = true,
                ["order", order, ..] => allow_first = !order.starts_with("deny"),
                ["php_flag", "engine", "off" | "0", ..] => rule.no_scripts = true,
                _ => {}
            }
        }
        Rule { legacy: (allows || denies || allow_first).then_some(denies || !allows), ..rule }
    }

    fn over(self, outer: Rule) -> Rule {
        let (require, legacy) = (self.require.or(outer.require), self.legacy.or(outer.legacy));
        Rule { require, legacy, no_scripts: self.no_scripts || outer.no_scripts }
    }

    fn denies(self) -> bool {
        self.require == Some(true) || self.legacy == Some(true)
    }
}

/// The rules in effect in a directory.
#[derive(Default)]
pub(crate) struct Access {
    directory: Rule,
    /// The file sections of this directory and its parents, with their regular expressions. They
    /// override the directory's rule in this order.
    files: Vec<(String, Rule)>,
    /// Set if a file was unreadable or too large, which denies everything.
    is_incomplete: bool,
    /// The value of `RewriteEngine`.
    rewrites: bool,
    has_php_rule: bool,
}

impl Access {
    /// The rules of the subdirectory `dir`.
    pub fn enter(self, dir: &Path) -> Access {
        let (path, mut bytes) = (dir.join(".htaccess"), Vec::new());
        if !path.is_file() {
            return self;
        }
        let read = File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut bytes));
        if read.is_err() || bytes.len() as u64 == MAX_BYTES {
            return Access { is_incomplete: true, ..self };
        }
        // Comments are often in Latin-1.
        let lossy = |_| String::from_utf8_lossy(&bytes).into_owned();
        self.apply(&rung_bundle::text::decode(&bytes).unwrap_or_else(lossy))
    }

    /// Whether `/page` stands for `/page.php`.
    pub fn appends_php(&self) -> bool {
        self.rewrites && self.has_php_rule
    }

    pub fn denies_directory(&self) -> bool {
        self.is_incomplete || self.directory.denies()
    }

    /// Whether the file may not be served or, if it is a script, executed.
    pub fn denies_file(&self, name: &[u8]) -> bool {
        if self.is_incomplete {
            return true;
        }
        let name = String::from_utf8_lossy(name);
        let rule = self.files.iter().fold(self.directory, |outer, (pattern, rule)| {
            // A pattern that cannot be evaluated denies everything and grants nothing.
            if is_match(pattern, &name).unwrap_or(rule.denies()) { rule.over(outer) } else { outer }
        });
        rule.denies() || (rule.no_scripts && name.ends_with(".php"))
    }

    fn apply(mut self, text: &str) -> Access {
        // The directory's directives come first, then those of each file section.
        let mut groups = vec![(String::new(), Vec::new())];
        // The group of each open section, or `None` under a condition that is not evaluated.
        let mut open: Vec<Option<usize>> = Vec::new();
        for line in text.replace("\\\r\n", "").replace("\\\n", "").lines() {
            let words = line.split([' ', '\t', '"', '>']).filter(|word| !word.is_empty());
            let words: Vec<String> = words.map(str::to_ascii_lowercase).collect();
            let group = open.last().copied().unwrap_or(Some(0));
            let names_get = words.iter().any(|word| word == "get");
            match words.first().map_or("", String::as_str) {
                "<ifmodule" | "<ifversion" | "<requireall" | "<requireany" => open.push(group),
                "<limit" if names_get && group != Some(0) => open.push(group),
                tag @ ("<files" | "<filesmatch") if group == Some(0) => {
                    open.push(Some(groups.len()));
                    groups.push((pattern(line, tag == "<filesmatch"), Vec::new()));
                }
                tag if tag.starts_with("</") => open.truncate(open.len().saturating_sub(1)),
                tag if tag.starts_with('<') => open.push(None),
                "rewriterule" if group == Some(0) => self.has_php_rule |= appends_php(&words),
                "rewriteengine" if group == Some(0) => {
                    self.rewrites = words.get(1).is_some_and(|it| it == "on");
                }
                _ => {
                    if let Some(group) = group {
                        groups[group].1.push(words);
                    }
                }
            }
        }
        let mut rules = groups.into_iter().map(|(pattern, lines)| (pattern, Rule::parse(&lines)));
        let (_, own) = rules.next().unwrap_or_default();
        if own.require.or(own.legacy).is_some() && !own.denies() {
            // A grant of either kind reopens a subdirectory.
            (self.directory.require, self.directory.legacy) = (None, None);
        }
        self.directory = own.over(self.directory);
        self.files.extend(rules.filter(|(_, rule)| *rule != Rule::default()));
        self.is_incomplete |= self.files.len() > MAX_PATTERNS;
        self
    }
}

/// Whether an `.htaccess` file denies a file in its directory. The entry point for fuzzing.
pub fn denies(htaccess: &str, name: &str) -> bool {
    Access::default().apply(htaccess).denies_file(name.as_bytes())
}

/// Whether a `RewriteRule` appends `.php` to any path, as opposed to certain ones.
fn appends_php(words: &[String]) -> bool {
    let [_, pattern, target, ..] = words else { return false };
    !pattern.contains(char::is_alphanumeric)
        && ["$1.php", "/$1.php", "%{request_uri}.php", "%{request_filename}.php"]
            .contains(&target.as_str())
}

/// The regular expression of a `<Files>` or `<FilesMatch>` line.
fn pattern(line: &str, is_regex: bool) -> String {
    let tag = line.rsplit_once('>').map_or(line, |(tag, _)| tag).trim();
    let argument = tag.split_once([' ', '\t']).map_or("", |(_, argument)| argument.trim());
    let after_tilde = argument.strip_prefix('~').filter(|rest| rest.starts_with([' ', '\t']));
    let argument = after_tilde.map_or(argument, str::trim);
    let unquoted = ['"', '\''].iter().find_map(|it| argument.strip_prefix(*it)?.strip_suffix(*it));
    let argument = unquoted.unwrap_or(argument).replace(r"\\", r"\");
    if is_regex || after_tilde.is_some() {
        return format!("(?s){}", argument.replace(r"\Z", r"\n?\z"));
    }
    if !argument.contains(['*', '?', '[']) {
        return format!("^{}$", regex::escape(&argument));
    }
    let wildcards =
        [(r"\*", ".*"), (r"\?", "."), (r"\[!", "[^"), (r"\[\^", "[^"), (r"\[", "["), (r"\]", "]")];
    let escaped = regex::escape(&argument).replace(r"\-", "-").replace(r"\\", "");
    format!("(?s)^{}$", wildcards.iter().fold(escaped, |text, (from, to)| text.replace(from, to)))
}

/// `None` if the pattern is invalid or exceeds the backtracking limit.
fn is_match(pattern: &str, name: &str) -> Option<bool> {
    static CACHE: Mutex<BTreeMap<String, Option<Arc<Regex>>>> = Mutex::new(BTreeMap::new());
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if cache.len() > MAX_PATTERNS {
        cache.clear();
    }
    let regex = cache.entry(pattern.to_owned()).or_insert_with(|| {
        let report = |error| eprintln!("rung: invalid pattern {pattern:?} in .htaccess: {error}");
        Regex::new(pattern).map(Arc::new).map_err(report).ok()
    });
    let regex = regex.clone()?;
    drop(cache);
    regex.is_match(name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_for_the_whole_directory_deny_it() {
        for (text, denied) in [
            ("Require all denied\nSatisfy All", true),
            ("Order deny,allow\n\tDeny  from ALL", true),
            ("<IfModule mod_authz_core.c>\nRequire all denied\n</IfModule>", true),
            ("<Files \"*\">\nDeny from all\n</Files>", true),
            ("<Files a.txt>\nRequire all granted\n</Files>\nRequire all denied", true),
            ("AuthType Basic\nRequire valid-user", true),
            ("# Deny from all", false),
            ("Deny from 192.0.2.1", false),
            (
                "<FilesMatch \"\\.ini$\">\n<IfModule x>\nDeny from all\n</IfModule>\n</FilesMatch>",
                false,
            ),
            ("</Files>\nRewriteEngine On", false),
        ] {
            assert_eq!(denies(text, "b.txt"), denied, "{text}");
        }
    }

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

    proptest::proptest! {
        #[test]
        fn any_nesting_is_accepted(text in "((</?(Files|IfModule) ?[*a]?>|Deny from all|.{0,9})\n){0,20}") {
            let denied = Access::default().apply(&text).denies_directory();
            assert!(!denied || text.contains("Deny from all") || text.to_lowercase().contains("require"));
            assert!(Access::default().apply(&format!("Deny from all\n{text}")).denies_directory());
        }
    }
}
