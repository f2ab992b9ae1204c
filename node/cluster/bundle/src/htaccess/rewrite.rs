//! mod_rewrite and mod_alias, as far as they keep a request from a file.

use std::path::Path;

use http::StatusCode;

use super::Access;
use super::syntax::{Directive, groups};

const MAX_EXPANDED_BYTES: usize = 16 * 1024;

/// Why a request does not get the file that it names.
pub enum Diversion {
    Refuse(StatusCode),
    Redirect(StatusCode, String),
    /// Another path of the site. The query is in [`Access::query`].
    Rewrite(String),
}

/// The values of `$N` and `%N`.
type Groups = [Vec<String>; 2];

impl Access<'_> {
    /// Whether `/page` stands for `/page.php`.
    pub fn appends_php(&self) -> bool {
        let targets = ["$1.php", "/$1.php", "%{request_uri}.php", "%{request_filename}.php"];
        let mut rules = self.directives().filter(|it| it.name == "rewriterule");
        let is_general = |it: &Directive| !it.argument(0).contains(char::is_alphanumeric);
        self.rewrites() && rules.any(|it| is_general(it) && targets.iter().any(|to| it.has(to)))
    }

    fn rewrites(&self) -> bool {
        self.directives().rfind(|it| it.name == "rewriteengine").is_some_and(|it| it.has("on"))
    }

    pub fn diversion(&mut self) -> Option<Diversion> {
        let alias = self.directives().find_map(|it| self.alias(it));
        if alias.is_some() || !self.rewrites() {
            return alias;
        }
        // Only the nearest file with rewrite directives applies, unless it inherits.
        let (levels, mut base, mut rules) = (self.levels.clone(), "", Vec::new());
        let mut always_inherits = false;
        for (directory, directives) in levels.iter() {
            let own: Vec<_> =
                directives.iter().filter(|it| it.name.starts_with("rewrite")).collect();
            let option = |name| own.iter().any(|it| it.name == "rewriteoptions" && it.has(name));
            always_inherits |= option("inheritdown") || option("inheritdownbefore");
            rules = match own.is_empty() {
                true => continue,
                _ if option("inheritbefore") || always_inherits => [rules, own].concat(),
                _ if option("inherit") => [own, rules].concat(),
                _ => own,
            };
            base = directory;
        }
        self.rewrite(base, &rules)
    }

    /// Whether a rewrite rule or a redirect in an `<If>` section refuses the request.
    pub(super) fn refuses(&self, section: &[Directive]) -> bool {
        let (directives, file) = (Vec::from_iter(section), self.file.to_string_lossy());
        let blocks = directives.split_inclusive(|it| it.name == "rewriterule");
        let mut rules = blocks.filter_map(|block| Some((*block.last()?, block)));
        section.iter().any(|it| matches!(self.alias(it), Some(Diversion::Refuse(_))))
            || rules.any(|(rule, block)| {
                rule.name == "rewriterule"
                    && is_refusal(rule)
                    && self.applies(rule, block, &file).is_some()
            })
    }

    fn rewrite(&mut self, base: &str, directives: &[&Directive]) -> Option<Diversion> {
        let mut current = self.path.strip_prefix(base)?.to_owned();
        let (mut skipped, mut is_chain_broken) = (0, false);
        for block in directives.split_inclusive(|it| it.name == "rewriterule") {
            let Some(rule) = block.last().filter(|it| it.name == "rewriterule") else { break };
            let has = |names| flags(rule, names).next().is_some();
            if skipped > 0 {
                skipped -= 1;
                continue;
            }
            let found = if is_chain_broken { None } else { self.applies(rule, block, &current) };
            is_chain_broken = found.is_none() && has("c chain");
            let Some(found) = found else { continue };
            for assignment in flags(rule, "e env") {
                let (name, value) = assignment.split_once(':').unwrap_or((assignment, ""));
                self.set(name, self.expand(value, &found).unwrap_or_default());
            }
            let target = self.expand(rule.argument(1), &found).unwrap_or_default();
            let is_url = target.split('?').next().is_some_and(|it| it.contains("://"));
            if has("f forbidden") || has("p proxy") && self.file.is_file() {
                return Some(Diversion::Refuse(StatusCode::FORBIDDEN));
            } else if has("g gone") {
                return Some(Diversion::Refuse(StatusCode::GONE));
            } else if let Some(code) = flags(rule, "r redirect").next().or(is_url.then_some("")) {
                let target = if is_url { target } else { self.absolute(base, &target) };
                match self.redirect(code, target) {
                    None => continue,
                    diversion => return diversion,
                }
            } else if target != "-" {
                current = target.split('?').next().unwrap_or_default().to_owned();
                self.file = self.root.join(self.absolute(base, &current).trim_start_matches('/'));
                if let Some((_, query)) = target.split_once('?') {
                    let appends = has("qsa qsappend") && !self.query.is_empty();
                    self.query =
                        if appends { format!("{query}&{}", self.query) } else { query.into() };
                }
            }
            self.is_final = has("end");
            if has("l last end pt passthrough") {
                break;
            }
            skipped = flags(rule, "s skip").find_map(|count| count.parse().ok()).unwrap_or(0);
        }
        Some(self.absolute(base, &current)).filter(|it| *it != self.path).map(Diversion::Rewrite)
    }

    fn absolute(&self, base: &str, target: &str) -> String {
        match Path::new(target).strip_prefix(self.root) {
            Ok(inner) => format!("/{}", inner.display()),
            Err(_) if target.starts_with('/') => target.to_owned(),
            Err(_) => format!("{base}{target}"),
        }
    }

    /// The groups of a rule whose pattern and conditions hold.
    fn applies(&self, rule: &Directive, block: &[&Directive], path: &str) -> Option<Groups> {
        let diverts = rule.argument(1) != "-"
            || flags(rule, "f forbidden g gone r redirect").next().is_some();
        let if_unknown = diverts == self.is_data_file;
        let mut found = Groups::default();
        test(rule, 0, path, &mut found[0]).unwrap_or(if_unknown).then_some(())?;
        let mut holds = false;
        for it in block.iter().filter(|it| it.name == "rewritecond") {
            if !holds && it.argument(0) == "expr" {
                holds = self.expression(it.argument(1)).unwrap_or(if_unknown);
            } else if !holds {
                let value =
                    self.expand(it.argument(0), &found).filter(|value| self.may_test(it, value));
                holds = value
                    .and_then(|value| test(it, 1, &value, &mut found[1]))
                    .unwrap_or(if_unknown);
            }
            if flags(it, "or ornext").next().is_none() && !std::mem::take(&mut holds) {
                return None;
            }
        }
        Some(found)
    }

    /// The rules of `[static]` run with the node's privileges, so they test no file outside the site.
    fn may_test(&self, condition: &Directive, value: &str) -> bool {
        self.static_prefix.is_none()
            || !condition.argument(1).trim_start_matches('!').starts_with('-')
            || Path::new(value).starts_with(self.root) && !value.contains("/../")
    }

    fn alias(&self, it: &Directive) -> Option<Diversion> {
        let kind = it.name.strip_prefix("redirect")?;
        let first = usize::from(status(it.argument(0)).is_some());
        let (from, to) = (it.argument(first), it.argument(first + 1));
        let target = if kind == "match" {
            let found =
                groups(from, false, &self.path).or(self.is_data_file.then(|| vec![String::new()]));
            self.expand(&to.replace('%', "\\%"), &[found.filter(|it| !it.is_empty())?, Vec::new()])?
        } else {
            let rest = self.path.strip_prefix(from)?;
            (rest.is_empty() || rest.starts_with('/') || from.ends_with('/'))
                .then(|| format!("{to}{rest}"))?
        };
        self.redirect(if first == 1 { it.argument(0) } else { kind }, target)
    }

    /// A redirect to the same page under another scheme, host or extension protects nothing, and
    /// may loop behind a load balancer.
    fn redirect(&self, code: &str, target: String) -> Option<Diversion> {
        let status = status(code).unwrap_or(StatusCode::FOUND);
        if !status.is_redirection() {
            return (status.as_u16() >= 400).then_some(Diversion::Refuse(status));
        }
        let [from, to] = [self.path.as_str(), target.split('?').next()?].map(|path| {
            let path = [".php", ".html", "/index"]
                .iter()
                .fold(path.to_owned(), |all, it| all.replace(it, ""));
            path.trim_end_matches('/').to_owned()
        });
        // Every target ends with the home page's empty path.
        let has_path = to.split_once("://").map_or(to.as_str(), |it| it.1).contains('/');
        let leaves_home = self.static_prefix.is_some()
            && from.is_empty()
            && has_path
            && !target.contains(self.path.as_str());
        (leaves_home || !to.ends_with(&from)).then_some(Diversion::Redirect(status, target))
    }

    /// `None` for an unknown variable or too long a result.
    fn expand(&self, template: &str, found: &Groups) -> Option<String> {
        let (mut text, mut letters) = (String::new(), template.chars().peekable());
        while let Some(letter) = letters.next() {
            match (letter, letters.peek().copied()) {
                ('\\', Some(_)) => text.extend(letters.next()),
                ('%', Some('{')) => {
                    let name: String =
                        letters.by_ref().skip(1).take_while(|it| *it != '}').collect();
                    text += &self.variable(&name)?;
                }
                ('$' | '%', Some('0'..='9')) => {
                    let index = letters.next()?.to_digit(10)? as usize;
                    text.extend(found[usize::from(letter == '%')].get(index).cloned());
                }
                _ => text.push(letter),
            }
            (text.len() <= MAX_EXPANDED_BYTES).then_some(())?;
        }
        Some(text)
    }
}

/// Whether a rewrite rule or a redirect responds with an error.
pub(super) fn is_refusal(it: &Directive) -> bool {
    let is_error = |code: &str| status(code).is_some_and(|status| status.as_u16() >= 400);
    match it.name.as_str() {
        "rewriterule" => {
            flags(it, "f forbidden g gone").next().is_some()
                || flags(it, "r redirect").any(is_error)
        }
        name => name.starts_with("redirect") && is_error(it.argument(0)),
    }
}

/// Tests the pattern of a rule or condition, which is its argument `index`.
fn test(it: &Directive, index: usize, value: &str, found: &mut Vec<String>) -> Option<bool> {
    let pattern = it.argument(index).trim_start_matches('!');
    let ignores_case = flags(it, "nc nocase").next().is_some();
    let holds = match (index, pattern.as_bytes()) {
        (1, b"-f" | b"-F" | b"-s") => Path::new(value).is_file(),
        (1, b"-d") => Path::new(value).is_dir(),
        (1, b"-l" | b"-L" | b"-h") => Path::new(value).is_symlink(),
        (1, [b'=', ..]) => {
            let expected = pattern[1..].trim_matches('"');
            expected == value || ignores_case && expected.eq_ignore_ascii_case(value)
        }
        (1, [b'<' | b'>' | b'-', ..]) => return None,
        _ => {
            let groups = Some(groups(pattern, ignores_case, value)?).filter(|it| !it.is_empty());
            groups.map(|groups| *found = groups).is_some()
        }
    };
    Some(holds != it.argument(index).starts_with('!'))
}

/// The values of the flags with one of these space-separated names.
fn flags<'a>(directive: &'a Directive, names: &'a str) -> impl Iterator<Item = &'a str> {
    directive.argument(2).trim_matches(['[', ']']).split(',').filter_map(move |flag| {
        let (name, value) = flag.split_once('=').unwrap_or((flag, ""));
        names.split(' ').any(|it| it.eq_ignore_ascii_case(name.trim())).then_some(value)
    })
}

fn status(code: &str) -> Option<StatusCode> {
    let named = [("permanent", "301"), ("temp", "302"), ("seeother", "303"), ("gone", "410")];
    named.iter().find(|it| it.0.eq_ignore_ascii_case(code)).map_or(code, |it| it.1).parse().ok()
}
