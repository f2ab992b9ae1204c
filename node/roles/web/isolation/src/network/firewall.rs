//! Exceptions for containers in iptables and firewalld, whose verdicts no other table can override.

use std::collections::{BTreeMap, BTreeSet};

use super::{NetworkError, tool};

const ACCEPT: &str = " -m comment --comment rung -j ACCEPT";
/// These come first: replies, and the node's requests, which reach other apps over loopback.
const LEADING: [(&str, &str); 3] = [
    ("INPUT", "-i vrung+ -m conntrack --ctstate RELATED,ESTABLISHED"),
    ("FORWARD", "-o vrung+ -m conntrack --ctstate RELATED,ESTABLISHED"),
    ("OUTPUT", "-o vrung+ -m owner --uid-owner 0"),
];
/// These follow the operator's specific denials.
const TRAILING: [(&str, &str); 3] =
    [("INPUT", "-i vrung+"), ("FORWARD", "-i vrung+"), ("OUTPUT", "-o vrung+")];
const VERSION_0_6: [&str; 3] =
    ["INPUT -i vrung+ -j ACCEPT", "FORWARD -i vrung+ -j ACCEPT", "FORWARD -o vrung+ -j ACCEPT"];

/// The operator's rules.
type Chains<'a> = BTreeMap<&'a str, Vec<&'a str>>;

pub(super) fn update_iptables(is_needed: bool) -> Result<(), NetworkError> {
    for (list, restore) in [("iptables", "iptables-restore"), ("ip6tables", "ip6tables-restore")] {
        // Where the program is missing or unusable, so are the firewalls that depend on it.
        let changes = changes(&tool::read(list, "-w 5 -S").unwrap_or_default(), is_needed);
        if !changes.is_empty() {
            let script = format!("*filter\n{}\nCOMMIT\n", changes.join("\n"));
            tool::run(restore, "-w 5 --noflush", &script)?;
        }
    }
    Ok(())
}

/// Changes only the runtime configuration, and leaves a zone that the operator has chosen.
pub(super) fn update_firewalld(is_needed: bool) -> Result<(), NetworkError> {
    // D-Bus crosses network namespaces, so only the table shows that firewalld manages this one.
    let Ok(table) = tool::read("nft", "--terse list table inet firewalld") else { return Ok(()) };
    let run = |verb: &str| tool::run("firewall-cmd", &format!("{verb}-interface=vrung+"), "");
    match (is_needed, table.contains("\"vrung*\"")) {
        (true, false) => run("--zone=trusted --add"),
        (false, true) if run("--permanent --get-zone-of").is_err() => {
            run("--zone=trusted --remove")
        }
        _ => Ok(()),
    }
}

/// The commands that put the exceptions in place, given the output of `iptables -S`.
fn changes(listing: &str, is_needed: bool) -> Vec<String> {
    let (mut chains, mut found, mut commands) = (Chains::new(), BTreeSet::new(), Vec::new());
    for line in listing.lines().filter_map(|it| it.strip_prefix("-A ")) {
        let (chain, rule) = line.split_once(' ').unwrap_or((line, ""));
        let earlier = chains.entry(chain).or_default();
        let own = rule.strip_suffix(ACCEPT).filter(|it| it.contains(" vrung+"));
        if let Some(own) = own.or(VERSION_0_6.contains(&line).then_some(rule)) {
            // Other programs insist on the first position for their jumps.
            let leads = LEADING.contains(&(chain, own)) && !earlier.iter().any(|it| denies(it));
            found.insert((chain, if leads { 0 } else { earlier.len() }, own));
            commands.push(format!("-D {line}"));
        } else {
            earlier.push(rule);
        }
    }
    let mut wanted = BTreeSet::new();
    let has_denials = listing.lines().any(|it| denies(it) || it.ends_with(" DROP"));
    // Existing exceptions stay, because a firewall has no denials while it reloads.
    if is_needed && (has_denials || !found.is_empty()) {
        wanted.extend(LEADING.map(|(chain, rule)| (chain, 0, rule)));
        for (chain, rule) in TRAILING {
            let end = (chain, chains.get(chain).map_or(0, Vec::len));
            let (chain, position) = catch_all(&chains, chain).unwrap_or(end);
            wanted.insert((chain, position, rule));
        }
    }
    if found == wanted {
        return Vec::new();
    }
    for (chain, position, rule) in wanted.into_iter().rev() {
        commands.push(format!("-I {chain} {} {rule}{ACCEPT}", position + 1));
    }
    commands
}

fn denies(rule: &str) -> bool {
    matches!(tool::value(rule, "-j"), Some("DROP" | "REJECT"))
}

/// The chain and position of the first rule that denies every new connection. The kernel forbids
/// loops between chains.
fn catch_all<'a>(chains: &Chains<'a>, chain: &'a str) -> Option<(&'a str, usize)> {
    let rules = chains.get(chain)?.iter().copied().take_while(|it| !it.ends_with("-j RETURN"));
    rules.enumerate().filter(|(_, rule)| is_unconditional(rule)).find_map(|(position, rule)| {
        let target = rule.rsplit(' ').next()?;
        // There ufw logs packets as blocked, before its default policy applies.
        if denies(rule) || target.starts_with("ufw") && target.contains("-after-logging-") {
            return Some((chain, position));
        }
        // A chain that only logs and denies may also be the target of specific denials.
        let (inner, at) = catch_all(chains, target)?;
        let only_logs = chains[target].iter().take(at).all(|it| it.contains("LOG"));
        Some(if inner == target && only_logs { (chain, position) } else { (inner, at) })
    })
}

fn is_unconditional(rule: &str) -> bool {
    let unquoted = Vec::from_iter(rule.split('"').step_by(2)).join("_");
    Vec::from_iter(unquoted.split(' ')).chunks(2).all(|option| match option {
        ["--state" | "--ctstate", states] => states.contains("NEW"),
        ["-m", "comment" | "state" | "conntrack"] => true,
        _ => matches!(option, ["-j" | "-g" | "--comment" | "--reject-with", _]),
    })
}

#[test]
fn the_exception_follows_specific_denials_and_precedes_a_catch_all() {
    for (rules, expected) in [
        ("", "FORWARD 2"),
        ("-A FORWARD -i vrung+ -j ACCEPT", "FORWARD 2"),
        ("-A FORWARD -m conntrack --ctstate INVALID -j DROP", "FORWARD 3"),
        ("-A FORWARD -m state --state NEW -j REJECT --reject-with tcp-reset", "FORWARD 2"),
        ("-A FORWARD -m comment --comment \"all the rest\" -j DROP", "FORWARD 2"),
        ("-A FORWARD -j own\n-A own -p udp -j DROP\n-A own -j DROP", "own 2"),
        ("-A FORWARD -j own\n-A own -j LOG\n-A own -j DROP", "FORWARD 2"),
        ("-A FORWARD -j own\n-A own -p tcp -j RETURN\n-A own -j DROP", "FORWARD 3"),
        ("-A FORWARD -j ufw-before-forward\n-A FORWARD -j ufw-after-logging-forward", "FORWARD 3"),
    ] {
        let commands = changes(&format!("-A FORWARD -d 192.0.2.1/32 -j DROP\n{rules}"), true);
        assert!(commands.contains(&format!("-I {expected} -i vrung+{ACCEPT}")), "{commands:?}");
    }
    assert!(changes("-P FORWARD ACCEPT", true).is_empty());
    let reloading = changes(&format!("-A FORWARD -i vrung+{ACCEPT}"), true);
    assert!(reloading.contains(&format!("-I FORWARD 1 -i vrung+{ACCEPT}")));
}
