//! Lists of client networks, as registries, cloud providers and spreadsheets export them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rung_proto::Prefix;

const MAX_QUOTED_CHARS: usize = 60;

/// A line that cannot be read completely.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct NetworkListError {
    /// Counted from 1.
    pub line: usize,
    pub problem: NetworkProblem,
}

/// What is wrong with a line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NetworkProblem {
    #[error("{0:?} has no network")]
    Missing(String),
    #[error("{0:?} is not a network, an address or a range")]
    Malformed(String),
    #[error("{0} to {1} is not an ascending range within one address family")]
    Range(IpAddr, IpAddr),
    #[error("{0} and {1} may be a range or two addresses; write FIRST-LAST, or add prefix lengths")]
    Ambiguous(IpAddr, IpAddr),
    #[error("{0} is followed by {1}, which may be its size; write ADDRESS/LENGTH or FIRST-LAST")]
    SeparateSize(IpAddr, String),
}

/// What a word of a line is.
enum Item<'a> {
    Networks(Vec<Prefix>),
    Address(IpAddr),
    /// Another column, such as a country code.
    Label(&'a str),
}

/// Reads every network of a list.
///
/// A line has any number of prefixes, `FIRST-LAST` ranges and addresses, and may have other
/// columns. `#` and `//` start a comment, as does `;` at the start of a line. The first line may
/// be a header. In a CSV row, two adjacent columns with addresses are the ends of a range.
///
/// # Errors
/// For the first line that has no network, or has anything that resembles one and is not valid.
pub fn read_networks(text: &str) -> Result<Vec<Prefix>, NetworkListError> {
    let mut networks = Vec::new();
    let mut may_be_header = true;
    for (index, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
        let line = line.split('#').next().unwrap_or_default();
        let line = without_slash_comment(line).trim();
        // Spreadsheets write empty rows as bare separators, and may declare the separator.
        let is_blank = line.chars().all(is_separator) || line.starts_with("sep=");
        if is_blank || is_semicolon_comment(line) {
            continue;
        }
        let error = |problem| NetworkListError { line: index + 1, problem };
        let found = read_line(line).map_err(error)?;
        let is_header = std::mem::take(&mut may_be_header) && is_header(line);
        if found.is_empty() && !is_header {
            return Err(error(NetworkProblem::Missing(quoted(line))));
        }
        networks.extend(found);
    }
    Ok(networks)
}

/// The `//` of a URL starts no comment.
fn without_slash_comment(line: &str) -> &str {
    let start = line.match_indices("//").find(|(at, _)| !line[..*at].ends_with(':'));
    start.map_or(line, |(at, _)| &line[..at])
}

/// A row whose first column is empty also starts with `;`, but has more of them.
fn is_semicolon_comment(line: &str) -> bool {
    let rest = line.trim_start_matches(';');
    rest.len() < line.len() && (rest.starts_with(' ') || !rest.contains(';'))
}

fn is_header(line: &str) -> bool {
    words(line).all(|word| !word.starts_with(|c: char| c.is_ascii_digit()))
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || ",;|\"'[](){}=".contains(c)
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(is_separator).filter(|word| !word.is_empty())
}

fn quoted(text: &str) -> String {
    text.chars().take(MAX_QUOTED_CHARS).collect()
}

fn read_line(line: &str) -> Result<Vec<Prefix>, NetworkProblem> {
    let is_row = line.contains([',', ';', '\t', '|']);
    let joined = join_ranges(line);
    let items = joined.iter().map(|word| read_word(word)).collect::<Result<Vec<_>, _>>()?;
    let addresses = items.iter().filter(|item| matches!(item, Item::Address(_))).count();
    let mut networks = Vec::new();
    let mut rest = &items[..];
    while let Some((item, after)) = rest.split_first() {
        rest = after;
        match (item, after.first()) {
            (Item::Networks(found), _) => networks.extend(found),
            (Item::Label(_), _) => {}
            (Item::Address(address), Some(Item::Address(IpAddr::V4(mask))))
                if mask.octets()[0] == 255 =>
            {
                return Err(NetworkProblem::SeparateSize(*address, mask.to_string()));
            }
            (Item::Address(first), Some(Item::Address(last))) if is_row && addresses == 2 => {
                networks.extend(range(*first, *last)?);
                rest = &after[1..];
            }
            (Item::Address(first), Some(Item::Address(second))) => {
                return Err(NetworkProblem::Ambiguous(*first, *second));
            }
            (Item::Address(address), Some(Item::Label(next))) if is_size(next) => {
                return Err(NetworkProblem::SeparateSize(*address, quoted(next)));
            }
            (Item::Address(address), _) => networks.extend(range(*address, *address)?),
        }
    }
    let mut bare = items.iter().filter_map(|item| match item {
        Item::Address(address) => Some(*address),
        _ => None,
    });
    match (bare.next(), bare.next()) {
        // As in `192.0.2.0 to 192.0.2.255`.
        (Some(first), Some(second)) if !has_adjacent_addresses(&items) => {
            Err(NetworkProblem::Ambiguous(first, second))
        }
        _ => Ok(networks),
    }
}

fn has_adjacent_addresses(items: &[Item<'_>]) -> bool {
    items.windows(2).any(|pair| matches!(pair, [Item::Address(_), Item::Address(_)]))
}

fn is_size(word: &str) -> bool {
    word.trim_start_matches('/').bytes().all(|byte| byte.is_ascii_digit())
}

/// The words of a line, with `FIRST - LAST` as one word.
fn join_ranges(line: &str) -> Vec<String> {
    let line = line.replace(['\u{2013}', '\u{2014}'], "-");
    let mut joined: Vec<String> = Vec::new();
    let mut words = words(&line).peekable();
    while let Some(word) = words.next() {
        let is_end = |next: &&str| resembles_network(next) || is_size(next);
        let is_dash = word == "-" && words.peek().is_some_and(is_end);
        let starts_with_dash = word.strip_prefix('-').is_some_and(resembles_network);
        let continues = |last: &str| {
            resembles_network(last) && (last.ends_with('-') || is_dash || starts_with_dash)
        };
        match joined.last_mut() {
            Some(last) if continues(last) => last.push_str(word),
            _ => joined.push(word.to_owned()),
        }
    }
    joined
}

fn read_word(word: &str) -> Result<Item<'_>, NetworkProblem> {
    if let Ok(prefix) = word.parse() {
        return Ok(Item::Networks(vec![prefix]));
    }
    if let Ok(address) = word.parse() {
        return Ok(Item::Address(address));
    }
    let ends = word.split_once('-').and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
    match ends {
        Some((first, last)) => range(first, last).map(Item::Networks),
        None if resembles_network(word) => Err(NetworkProblem::Malformed(quoted(word))),
        None => Ok(Item::Label(word)),
    }
}

/// Whether ignoring a word might drop a network. Decimal numbers, dates and times do not count.
fn resembles_network(word: &str) -> bool {
    let count = |wanted: char| word.matches(wanted).count();
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    let has_length = word.rsplit_once('/').is_some_and(|(_, length)| is_number(length));
    let numbers = word.split(['.', '/', '-', ':']).filter(|part| is_number(part)).count();
    let is_v4 = numbers >= 2 && (count('.') >= 3 || (count('.') >= 1 && has_length));
    let is_v6 = word.contains("::") || count(':') >= 4 || (count(':') >= 1 && has_length);
    let is_short_v4 = count('.') == 2 && word.split('.').all(|part| part.parse::<u8>().is_ok());
    (is_v4 || is_v6 || is_short_v4) && !word.contains("://")
}

/// The fewest prefixes that cover exactly the addresses from `first` to `last`.
fn range(first: IpAddr, last: IpAddr) -> Result<Vec<Prefix>, NetworkProblem> {
    let invalid = || NetworkProblem::Range(first, last);
    let (mut start, end, width) = match (first, last) {
        _ if first > last => return Err(invalid()),
        (IpAddr::V4(a), IpAddr::V4(b)) => (u128::from(a.to_bits()), u128::from(b.to_bits()), 32),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits(), b.to_bits(), 128),
        _ => return Err(invalid()),
    };
    let mut prefixes = Vec::new();
    loop {
        let fitting = (end - start).checked_add(1).map_or(128, u128::ilog2);
        let host_bits = start.trailing_zeros().min(fitting);
        let address = match first {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::from_bits(start as u32)),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::from_bits(start)),
        };
        prefixes.push(Prefix::new(address, (width - host_bits) as u8).map_err(|_| invalid())?);
        match 1u128.checked_shl(host_bits).and_then(|size| start.checked_add(size)) {
            Some(next) if next <= end => start = next,
            _ => return Ok(prefixes),
        }
    }
}

#[cfg(test)]
mod tests;
