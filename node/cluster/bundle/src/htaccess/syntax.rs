//! The directives, sections and patterns of an `.htaccess` file.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use fancy_regex::Regex;
use parking_lot::Mutex;

const MAX_DEPTH: usize = 32;
const MAX_CACHED_PATTERNS: usize = 4096;
/// The modules whose directives are evaluated, so that a fallback for their absence is not.
const MODULES: &str = "access_compat alias authz_core authz_host rewrite setenvif version";

pub(super) struct Directive {
    /// In lower case. That of a section begins with `<`.
    pub name: String,
    pub arguments: Vec<String>,
    pub children: Vec<Directive>,
    /// From 1.
    pub line: usize,
}

impl Directive {
    pub fn argument(&self, index: usize) -> &str {
        self.arguments.get(index).map_or("", String::as_str)
    }

    pub fn has(&self, word: &str) -> bool {
        self.arguments.iter().any(|it| it.eq_ignore_ascii_case(word))
    }

    /// Whether a `<Files>` or `<FilesMatch>` section matches. `None` if its pattern is invalid.
    pub fn matches_file(&self, name: &str) -> Option<bool> {
        let argument = self.arguments.last()?;
        if self.name == "<filesmatch" || self.argument(0) == "~" {
            return is_match(argument, false, name);
        } else if !argument.contains(['*', '?', '[']) {
            return Some(argument == name);
        }
        let wildcards = [(r"\*", ".*"), (r"\?", "."), (r"\[", "["), (r"\]", "]"), (r"\-", "-")];
        let escaped = regex::escape(&argument.replace("[^", "[!")).replace(r"\\", "");
        let pattern = wildcards.iter().fold(escaped, |text, (from, to)| text.replace(from, to));
        is_match(&format!("^{}$", pattern.replace("[!", "[^")), false, name)
    }
}

/// The directives that apply to a request method in Apache 2.4. `None` if they are nested too deeply.
pub(super) fn parse(text: &str, method: &str) -> Option<Rc<[Directive]>> {
    let mut joined: Vec<(usize, String)> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        match joined.last_mut().filter(|(_, start)| start.ends_with('\\')) {
            Some((_, start)) => start.replace_range(start.len() - 1.., line),
            None => joined.push((number, line.to_owned())),
        }
    }
    let lines = joined.iter().map(|(number, line)| (*number, line.trim()));
    let mut lines = lines.filter(|(_, it)| !it.is_empty() && !it.starts_with('#'));
    section(&mut lines, if method == "HEAD" { "GET" } else { method }, 0).map(Rc::from)
}

fn section(
    lines: &mut dyn Iterator<Item = (usize, &str)>,
    method: &str,
    depth: usize,
) -> Option<Vec<Directive>> {
    let mut directives = Vec::new();
    while let Some((number, line)) = lines.next().filter(|it| depth == 0 || !it.1.starts_with("</"))
    {
        let is_section = line.starts_with('<') && !line.starts_with("</");
        let line = line.rsplit_once('>').filter(|_| is_section).map_or(line, |(tag, _)| tag);
        let (name, rest) = line.split_once([' ', '\t']).unwrap_or((line, ""));
        let name = name.to_ascii_lowercase();
        let children = match is_section {
            true if depth == MAX_DEPTH => return None,
            true => section(lines, method, depth + 1)?,
            false => Vec::new(),
        };
        let mut it = Directive {
            arguments: words(rest, name.starts_with("rewrite")),
            name,
            children,
            line: number,
        };
        let applies = match it.name.as_str() {
            "<ifmodule" => has_module(it.argument(0)),
            "<ifversion" => has_version(it.argument(0), it.argument(1)),
            "<limit" | "<limitexcept" => {
                let is_named = it.has(method) || method == "GET" && it.has("HEAD");
                if is_named != (it.name == "<limit") {
                    // These sections limit only access rules.
                    it.children.retain(|it| {
                        it.name.starts_with("rewrite") || it.name.starts_with("redirect")
                    });
                }
                true
            }
            _ => {
                directives.push(it);
                continue;
            }
        };
        directives.extend(it.children.into_iter().filter(|_| applies));
    }
    Some(directives)
}

/// For other modules than the known ones, both branches apply.
fn has_module(test: &str) -> bool {
    let Some(name) = test.strip_prefix('!') else { return true };
    let name = name.trim_start_matches("mod_").trim_end_matches(".c").trim_end_matches("_module");
    !MODULES.split(' ').any(|it| it == name)
}

fn has_version(operator: &str, version: &str) -> bool {
    let numbers: Vec<u32> = version.split('.').map_while(|it| it.parse().ok()).collect();
    let holds = operator.contains(if numbers < vec![2, 5] { '>' } else { '<' });
    numbers.is_empty() || holds != operator.starts_with('!')
}

/// Splits at blanks outside quotes. mod_rewrite has its own rule for backslashes.
fn words(text: &str, is_rewrite: bool) -> Vec<String> {
    let (mut letters, mut words) = (text.chars().peekable(), Vec::new());
    while letters.peek().is_some() {
        let (quote, mut word) = (letters.next_if(|it| matches!(it, '"' | '\'')), String::new());
        let ends = |letter: char| quote.map_or(letter.is_ascii_whitespace(), |it| it == letter);
        while let Some(letter) = letters.next().filter(|it| !ends(*it)) {
            let escapes =
                |it: char| if is_rewrite { it == ' ' } else { it == '\\' || Some(it) == quote };
            word.push(letters.next_if(|it| letter == '\\' && escapes(*it)).unwrap_or(letter));
        }
        words.extend((quote.is_some() || !word.is_empty()).then_some(word));
    }
    words
}

pub(super) fn is_match(pattern: &str, ignores_case: bool, text: &str) -> Option<bool> {
    Some(!groups(pattern, ignores_case, text)?.is_empty())
}

/// The first ten groups, or none without a match. `None` if the pattern is invalid or exceeds the
/// backtracking limit.
pub(super) fn groups(pattern: &str, ignores_case: bool, text: &str) -> Option<Vec<String>> {
    static CACHE: Mutex<BTreeMap<String, Option<Arc<Regex>>>> = Mutex::new(BTreeMap::new());
    let mut cache = CACHE.lock();
    if cache.len() > MAX_CACHED_PATTERNS {
        cache.clear();
    }
    let flags = if ignores_case { "(?si)" } else { "(?s)" };
    let regex = cache.entry(format!("{flags}{pattern}")).or_insert_with_key(|full| {
        let report = |error| eprintln!("rung: invalid pattern {pattern:?} in .htaccess: {error}");
        Regex::new(&full.replace(r"\Z", r"\n?\z")).map(Arc::new).map_err(report).ok()
    });
    let regex = regex.clone()?;
    drop(cache);
    let Some(found) = regex.captures(text).ok()? else { return Some(Vec::new()) };
    Some((0..10).map(|index| found.get(index).map_or("", |it| it.as_str()).to_owned()).collect())
}
