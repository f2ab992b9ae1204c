//! Version requirements of all languages, reduced to numeric ranges that a shell can compare.

use std::ops::Range;

use super::{Phase, PlanError, Source, Step};

/// The weights of the major, minor and patch numbers. `satisfies` in common.sh uses the same.
const WEIGHTS: [u64; 3] = [1_000_000, 1_000, 1];
const ANY: Range<u64> = 0..1_000_000_000;
const MAX_TEXT_BYTES: usize = 256;
const MAX_RANGES: usize = 64;
/// In order of precedence.
pub(super) const MISE_FILES: [&str; 6] = [
    ".mise.toml",
    "mise.toml",
    ".mise/config.toml",
    "mise/config.toml",
    ".config/mise.toml",
    ".config/mise/config.toml",
];

type Ranges = Vec<Range<u64>>;

/// Where package managers disagree about the same notation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    /// `~1.2` excludes 1.3, and `>1.2` excludes 1.2.1.
    Npm,
    /// PEP 440, RubyGems and Composer: both are included.
    Other,
}

/// All requirements on one tool.
#[derive(Clone)]
pub(super) struct Wanted {
    tool: &'static str,
    ranges: Ranges,
    /// Each requirement with its file, for messages.
    origins: Vec<String>,
    /// The part of `ranges` that suits the app's dependencies.
    preferred: Option<Ranges>,
    /// The series to download, best first. Otherwise the newest version that fits is downloaded.
    defaults: &'static [&'static str],
    /// What is accepted, with a warning, if no version in `ranges` is available.
    substitutes: Vec<Range<u64>>,
}

impl Wanted {
    pub(super) fn any(tool: &'static str) -> Self {
        Self {
            tool,
            ranges: vec![ANY],
            origins: Vec::new(),
            preferred: None,
            defaults: &[],
            substitutes: Vec::new(),
        }
    }

    pub(super) fn defaulting_to(self, defaults: &'static [&'static str]) -> Self {
        Self { defaults, ..self }
    }

    /// Adds a constraint that yields to all earlier ones. Call it after the requirements.
    pub(super) fn prefer(&mut self, origin: &str, text: &str) {
        let current = self.preferred.as_ref().unwrap_or(&self.ranges);
        let narrowed = constraint(text, Dialect::Npm).and_then(|it| intersect(current, &it));
        if let Some(ranges) = narrowed.filter(|it| !it.is_empty() && it != current) {
            self.preferred = Some(ranges);
            self.origins.push(format!("preferably {text} ({origin})"));
        }
    }

    /// If the requirement names one release, such as 3.2.1, accepts others that share its first
    /// `significant` numbers.
    pub(super) fn accept_series(&mut self, significant: usize) {
        let weight = WEIGHTS[significant - 1];
        if let Some(last) = self.ranges.last().filter(|it| it.end - it.start < weight) {
            let start = last.start - last.start % weight;
            self.substitutes.push(start..start + weight);
        }
    }

    /// Accepts the next even major version of Node.js. conda-forge lacks some odd ones, and all
    /// before 4.
    pub(super) fn accept_next_lts(&mut self) {
        let major = self.ranges.last().map_or(0, |it| (it.end - 1) / WEIGHTS[0]);
        if major < 4 || (major % 2 == 1 && major < 999) {
            self.substitutes.push(series(&[(major + 1).max(6)], 1));
        }
    }

    /// Adds a constraint such as `>=3.10,<4` or `^18 || ^20`.
    pub(super) fn constrain(
        &mut self,
        path: &str,
        text: Option<&str>,
        dialect: Dialect,
    ) -> Result<(), PlanError> {
        text.map_or(Ok(()), |text| self.add(path, text, constraint(text, dialect)))
    }

    /// Adds a pinned version, of which the first `significant` numbers must match. Distributions
    /// ship one patch level, so an exact match would almost always fail.
    pub(super) fn pin(
        &mut self,
        path: &str,
        text: &str,
        significant: usize,
    ) -> Result<(), PlanError> {
        let numbers = numbers(text).filter(|numbers| !numbers.is_empty());
        self.add(path, text, numbers.map(|numbers| vec![series(&numbers, significant)]))
    }

    /// Adds the pin that `mise.toml`, or else asdf's `.tool-versions`, has for `plugin`.
    pub(super) fn pin_from_tool_versions(
        &mut self,
        source: &dyn Source,
        plugin: &str,
        significant: usize,
    ) -> Result<(), PlanError> {
        if let Some((path, version)) = mise_pin(source, plugin) {
            return self.pin(path, &version, significant);
        }
        let text = source.text(".tool-versions")?.unwrap_or_default();
        match directive(&text, plugin) {
            None | Some("system" | "latest" | "lts") => Ok(()),
            Some(version) => self.pin(".tool-versions", version, significant),
        }
    }

    fn add(&mut self, path: &str, text: &str, ranges: Option<Ranges>) -> Result<(), PlanError> {
        let tool = self.tool;
        let ranges = ranges.and_then(|ranges| intersect(&self.ranges, &ranges));
        self.ranges = ranges.filter(|_| text.len() <= MAX_TEXT_BYTES).ok_or_else(|| {
            let text = text.chars().take(MAX_TEXT_BYTES).collect();
            PlanError::UnknownVersion { path: path.to_owned(), tool, text }
        })?;
        self.origins.push(format!("{text} ({path})"));
        if self.ranges.is_empty() {
            let wanted = self.origins.join(" and ");
            return Err(PlanError::ConflictingVersions { tool, wanted });
        }
        Ok(())
    }

    /// The step that calls `function` with the arguments of `select_runtime` in runtime.sh.
    pub(super) fn check(&self, library: &'static str, function: &str) -> Step {
        self.check_with(library, &[function])
    }

    pub(super) fn check_with(&self, library: &'static str, call: &[&str]) -> Step {
        let wanted = format!("{} {}", self.tool, self.origins.join(" and "));
        let mut words: Vec<_> = call.iter().map(|word| (*word).to_owned()).collect();
        words.extend([wanted.trim_end().to_owned(), shell_ranges(&self.ranges)]);
        let tiers = self.preferred.iter().chain([&self.ranges]).map(Vec::as_slice);
        for ranges in tiers.chain(self.substitutes.chunks(1)) {
            let default = self.defaults.iter().find_map(|series| {
                intersect(ranges, &constraint(series, Dialect::Npm)?).filter(|it| !it.is_empty())
            });
            words.push(shell_ranges(ranges));
            words.extend(
                default
                    .iter()
                    .flatten()
                    .filter(|it| !ranges.ends_with(std::slice::from_ref(*it)))
                    .map(conda_spec),
            );
            words.extend(ranges.iter().rev().map(conda_spec));
        }
        Step::call(Phase::Check, format!("check {}", self.tool), library, words)
    }
}

fn shell_ranges(ranges: &[Range<u64>]) -> String {
    ranges.iter().map(|it| format!("{}:{}", it.start, it.end)).collect::<Vec<_>>().join(" ")
}

/// `a0` excludes the prereleases of the upper bound.
fn conda_spec(range: &Range<u64>) -> String {
    let dotted = |n: u64| format!("{}.{}.{}", n / WEIGHTS[0], n / WEIGHTS[1] % 1000, n % 1000);
    format!(">={},<{}a0", dotted(range.start), dotted(range.end))
}

/// Whether `version` is in `range`. A wildcard stands for the newest release.
pub(super) fn matches(version: &str, range: &str) -> bool {
    let Some(numbers) = numbers(version).filter(|it| !it.is_empty()) else { return false };
    let releases = series(&numbers, 3);
    let release = if version.contains('*') { releases.end - 1 } else { releases.start };
    constraint(range, Dialect::Npm).is_some_and(|all| all.iter().any(|it| it.contains(&release)))
}

/// The file and the version with which mise pins a tool. Aliases such as `lts` pin nothing.
pub(super) fn mise_pin(source: &dyn Source, tool: &str) -> Option<(&'static str, String)> {
    let short = tool.trim_end_matches("js");
    let (path, entry) = MISE_FILES.into_iter().find_map(|path| {
        let tools = &source.toml(path).ok()??["tools"];
        let entry = tools.get(tool).or(tools.get(short)).or(tools.get(format!("core:{short}")))?;
        Some((path, entry.get(0).unwrap_or(entry).clone()))
    })?;
    let text = entry.as_str().or(entry["version"].as_str())?.trim_start_matches("prefix:");
    // A vendor may come first, as in `temurin-21`.
    let mut parts = text.split('-').take(if tool == "java" { 3 } else { 1 });
    let version = parts.find(|part| numbers(part).is_some_and(|it| !it.is_empty()))?;
    Some((path, version.to_owned()))
}

/// The first word of a file such as `.nvmrc`, ignoring comments.
pub(super) fn version_file(source: &dyn Source, path: &str) -> Result<Option<String>, PlanError> {
    let text = source.text(path)?.unwrap_or_default();
    let mut words = text.lines().filter_map(|l| l.split('#').next()?.split_whitespace().next());
    Ok(words.next().map(str::to_owned))
}

/// The second word of the first line that starts with the word `name`.
pub(super) fn directive<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| *word == name).and_then(|_| words.next())
    })
}

/// Up to three leading numbers. A wildcard or a suffix such as `rc1` ends them.
fn numbers(text: &str) -> Option<Vec<u64>> {
    let mut numbers = Vec::new();
    for part in text.strip_prefix(['v', 'V']).unwrap_or(text).split('.').take(WEIGHTS.len()) {
        if matches!(part, "*" | "x" | "X") {
            break;
        }
        let digits = part.bytes().take_while(u8::is_ascii_digit).count();
        numbers.push(part[..digits].parse::<u64>().ok()?.min(999));
        if digits < part.len() {
            break;
        }
    }
    Some(numbers)
}

/// The versions that share the first `count` numbers.
fn series(numbers: &[u64], count: usize) -> Range<u64> {
    let weighted = || numbers.iter().zip(WEIGHTS).take(count);
    let start = weighted().map(|(number, weight)| number * weight).sum();
    weighted().next_back().map_or(ANY, |(_, weight)| start..start + weight)
}

fn constraint(text: &str, dialect: Dialect) -> Option<Ranges> {
    if text.len() > MAX_TEXT_BYTES {
        return None;
    }
    let mut union = Vec::new();
    for alternative in text.replace("||", "|").split('|') {
        let mut ranges = vec![ANY];
        let alternative = match alternative.split_once(" - ") {
            Some((low, high)) => format!(">={low} <={high}"),
            None => alternative.replace(',', " "),
        };
        let mut rest = alternative.trim();
        while !rest.is_empty() {
            let (operator, tail) = rest.split_at(rest.find(|c| !"<>=!~^".contains(c))?);
            let tail = tail.trim_start();
            let (version, tail) = tail.split_once(' ').unwrap_or((tail, ""));
            ranges = intersect(&ranges, &comparison(operator, version, dialect)?)?;
            rest = tail.trim_start();
        }
        union.extend(ranges);
    }
    Some(union)
}

fn comparison(operator: &str, version: &str, dialect: Dialect) -> Option<Ranges> {
    let numbers = numbers(version)?;
    let Range { start, end } = series(&numbers, 3);
    let after = if dialect == Dialect::Npm { end } else { start + 1 };
    let range = match operator {
        "" | "=" | "==" | "===" => start..end,
        "!=" => return Some(vec![0..start, end..ANY.end]),
        ">=" => start..ANY.end,
        ">" => after..ANY.end,
        "<" => 0..start,
        "<=" => 0..end,
        "^" => start..series(&numbers, 1).end,
        "~" if dialect == Dialect::Npm => start..series(&numbers, 2).end,
        "~" | "~=" | "~>" => start..series(&numbers, numbers.len().max(2) - 1).end,
        _ => return None,
    };
    Some(vec![range])
}

/// `None` if the result is too fragmented for any real requirement.
fn intersect(left: &[Range<u64>], right: &[Range<u64>]) -> Option<Ranges> {
    let overlaps =
        left.iter().flat_map(|a| right.iter().map(|b| a.start.max(b.start)..a.end.min(b.end)));
    let ranges: Ranges = overlaps.filter(|range| !range.is_empty()).collect();
    (ranges.len() <= MAX_RANGES).then_some(ranges)
}

#[cfg(test)]
mod tests {
    use super::Dialect::{Npm, Other};
    use super::*;

    #[test]
    fn constraints_follow_their_package_managers() {
        for (text, dialect, inside, outside) in [
            (">=3.10,<4", Other, "3.10.0", "3.9.18"),
            (">= 3.9, != 3.11.*", Other, "3.12.0", "3.11.2"),
            ("~=3.11", Other, "3.13.1", "4.0.0"),
            ("~> 3.1.2", Other, "3.1.9", "3.2.0"),
            (">3.11", Other, "3.11.2", "3.11.0"),
            ("^7.4|~8.1", Other, "8.3.0", "8.0.30"),
            ("^18.17 || >=22", Npm, "18.20.1", "20.20.2"),
            ("~20.1", Npm, "20.1.5", "20.2.0"),
            (">20", Npm, "21.0.0", "20.20.2"),
            ("20.x", Npm, "20.20.2", "21.0.0"),
            ("18 - 20", Npm, "20.20.2", "21.0.0"),
            (">=v18.0.0-0 <19", Npm, "18.0.0", "19.0.0"),
        ] {
            let ranges = constraint(text, dialect).unwrap();
            let allows = |version| {
                let version = series(&numbers(version).unwrap(), 3).start;
                ranges.iter().any(|range| range.contains(&version))
            };
            assert!(allows(inside) && !allows(outside), "{text}: {ranges:?}");
        }
        for text in ["banana", ">=", "=>3", "3..1"] {
            assert_eq!(constraint(text, Other), None, "{text}");
        }
    }
}
