//! Turns on the forwarding that containers need, without making the machine a router.
//!
//! An interface that forwards only because of Rung is *guarded* twice: by the nftables table, which
//! no policy route bypasses, and by a routing rule, which survives a flush of the firewall. The
//! rules also record what to undo, for all nodes of the machine and across crashes.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use super::interfaces::{Family, Interface};
use super::{INTERFACE_PREFIX, NetworkError, tool};

/// Rules without a priority are numbered downward from the first rule, so they need free numbers.
const MIN_PRIORITY: u32 = 50;
const LOOKUP_MAIN: &str = "lookup main suppress_prefixlength 0";

/// A priority, and the rest as `ip rule` prints it.
type Rule = (u32, String);

/// The plan for one IP version.
pub(super) struct Forwarding {
    family: Family,
    own_rules: BTreeSet<Rule>,
    other_rules: BTreeSet<Rule>,
    /// Empty if another program has turned forwarding on.
    pub guarded: BTreeSet<String>,
    /// The bridges and subnets of container engines that found IPv6 forwarding already on.
    engines: Vec<(String, String)>,
}

impl Forwarding {
    /// `remembered` is the last plan's `guarded`, in case the routing rules were flushed.
    pub fn plan(
        family: Family,
        interfaces: &[Interface],
        remembered: &BTreeSet<String>,
        is_needed: bool,
    ) -> Result<Self, NetworkError> {
        let is_on = family.is_set("all", "forwarding");
        let listing = match family.ip("-details rule") {
            // The kernel has no IPv6.
            Err(_) if family == Family::V6 && !is_on && !is_needed => String::new(),
            listing => listing?,
        };
        let (own_rules, other_rules) = parse_rules(&listing);
        let mut owned = remembered.clone();
        owned.extend(own_rules.iter().filter_map(|it| tool::value(&it.1, "iif").map(String::from)));
        let (mut guarded, mut engines) = (BTreeSet::new(), Vec::new());
        // A write to the global switch also sets the default, which Rung leaves off.
        let is_router = is_on
            && (family == Family::V4 || owned.is_empty() || family.is_set("default", "forwarding"));
        if is_router || !is_needed && owned.is_empty() {
            return Ok(Self { family, own_rules, other_rules, guarded, engines });
        }
        // Every engine turns on IPv4 forwarding too.
        let may_have_engines = is_on && Family::V4.is_set("all", "forwarding");
        for interface in interfaces.iter().filter(|it| it.is_uplink()) {
            let name = &interface.name;
            let needs_guard = match family {
                _ if owned.contains(name) => true,
                // Until it is up, udev may rename it.
                Family::V4 => interface.is_up() && family.get(name, "forwarding") == "0",
                Family::V6 if may_have_engines && interface.is_virtual_bridge(interfaces) => {
                    engines.extend(interface.ipv6_addresses().map(|it| (name.clone(), subnet(it))));
                    false
                }
                Family::V6 if interface.is_bridge() => interface.ipv6_addresses().next().is_some(),
                Family::V6 => interface.is_up() && !family.is_set(name, "force_forwarding"),
            };
            guarded.extend(needs_guard.then(|| name.clone()));
        }
        // No interface has this name. Its rule records that the global switch is Rung's.
        guarded.extend((family == Family::V6).then(|| INTERFACE_PREFIX.to_owned()));
        Ok(Self { family, own_rules, other_rules, guarded, engines })
    }

    /// The nftables rules for forwarded packets that do not belong to a container.
    pub fn filter(&self) -> Vec<String> {
        let mut rules = Vec::new();
        if self.family == Family::V4 {
            rules.extend(self.guarded.iter().map(|it| format!("iifname {it:?} drop")));
        } else if !self.guarded.is_empty() {
            for (bridge, _) in &self.engines {
                rules.extend(["iifname", "oifname"].map(|key| format!("{key} {bridge:?} accept")));
            }
            let mut forced = self.family.interfaces();
            forced.retain(|it| self.family.is_set(it, "force_forwarding"));
            rules.extend(forced.iter().map(|it| format!("iifname {it:?} accept")));
            // The switch is global, so this must cover future interfaces.
            rules.push("drop".to_owned());
        }
        rules.iter().map(|it| format!("meta nfproto {} {it}", self.family.name())).collect()
    }

    /// Call it once [`Self::filter`] is loaded.
    pub fn enable(&self, subnets: &[String]) -> Result<(), NetworkError> {
        let mut rules = BTreeSet::new();
        if !self.guarded.is_empty() {
            let local_routes = self.family.ip("route show table all type local")?;
            let first = priority(&self.other_rules, &local_routes);
            let subnets = subnets.iter().chain(self.engines.iter().map(|it| &it.1));
            rules.extend(subnets.map(|it| (first, format!("from all to {it} {LOOKUP_MAIN}"))));
            let guard = |name| (first + 1, format!("from all iif {name} blackhole"));
            rules.extend(self.guarded.iter().map(guard));
        }
        self.replace_rules(&rules)?;
        self.switch("1")
    }

    /// Leaves forwarding on if an engine has come to rely on it.
    pub fn undo(&self) -> Result<(), NetworkError> {
        if self.engines.is_empty() {
            self.switch("0")?;
        }
        self.replace_rules(&BTreeSet::new())
    }

    /// In this order, no guard is ever missing or ahead of its exceptions.
    fn replace_rules(&self, rules: &BTreeSet<Rule>) -> Result<(), NetworkError> {
        let added = rules.difference(&self.own_rules).map(|it| ("add", it));
        let removed = self.own_rules.iter().rev().filter(|it| !rules.contains(*it));
        for (verb, (priority, rule)) in added.chain(removed.map(|it| ("del", it))) {
            // systemd-networkd removes the rules of other protocols.
            self.family.ip(&format!("rule {verb} pref {priority} {rule} protocol kernel"))?;
        }
        Ok(())
    }

    fn switch(&self, value: &str) -> Result<(), NetworkError> {
        let family = self.family;
        if family == Family::V4 {
            return self.guarded.iter().try_for_each(|it| family.set(it, "forwarding", value));
        }
        if self.guarded.is_empty() || family.get("all", "forwarding") == value {
            return Ok(());
        }
        // The switch overwrites each interface's settings, and discards its advertised routes
        // unless `accept_ra` is 2.
        let (mut names, mut saved) = (family.interfaces(), Vec::new());
        // `lo` follows the switch, as it did in version 0.6.
        names.retain(|it| !matches!(it.as_str(), "all" | "default" | "lo"));
        for key in ["forwarding", "force_forwarding", "accept_ra"] {
            saved.extend(names.iter().map(|name| (name, key, family.get(name, key))));
        }
        for name in names.iter().filter(|it| family.is_set(it, "accept_ra")) {
            family.set(name, "accept_ra", "2")?;
        }
        family.set("all", "forwarding", value)?;
        family.set("default", "forwarding", "0")?;
        saved.iter().try_for_each(|(name, key, value)| family.set(name, key, value))
    }
}

/// As `ip rule` prints it.
fn subnet((address, bits): (Ipv6Addr, u32)) -> String {
    match u128::MAX.checked_shr(bits) {
        Some(host_mask) => format!("{}/{bits}", Ipv6Addr::from(address.to_bits() & !host_mask)),
        None => address.to_string(),
    }
}

/// Rung's rules, including the `prohibit` rules of version 0.6, and all others.
fn parse_rules(listing: &str) -> (BTreeSet<Rule>, BTreeSet<Rule>) {
    let (mut own, mut others) = (BTreeSet::new(), BTreeSet::new());
    for (priority, rule) in listing.lines().filter_map(|line| line.split_once(':')) {
        let Ok(priority) = priority.parse::<u32>() else { continue };
        let words = Vec::from_iter(rule.split_whitespace().filter(|it| *it != "[detached]"));
        let is_own = match words.strip_suffix(&["proto", "kernel"]) {
            Some(["from", "all", "iif", _, "blackhole" | "prohibit"]) => true,
            Some(["from", "all", "to", _, action @ ..]) => action.join(" ") == LOOKUP_MAIN,
            _ => false,
        };
        match is_own {
            true => own.insert((priority, words[..words.len() - 2].join(" "))),
            false => others.insert((priority, words.join(" "))),
        };
    }
    (own, others)
}

/// The first of two priorities. They follow every rule that can deliver a packet to the machine
/// itself, as those of VRFs and transparent proxies do, and precede the rest.
fn priority(rules: &BTreeSet<Rule>, local_routes: &str) -> u32 {
    let tables = local_routes.lines().map(|it| tool::value(it, "table").unwrap_or("main"));
    let tables = BTreeSet::from_iter(tables.chain(["local", "[l3mdev-table]"]));
    let delivers = |rule: &str| tool::value(rule, "lookup").is_some_and(|it| tables.contains(it));
    let last = rules.iter().rfind(|it| delivers(&it.1)).map_or(0, |it| it.0);
    let next = rules.iter().find(|it| it.0 > last).map_or(last, |it| it.0);
    next.saturating_sub(2).max(last).clamp(MIN_PRIORITY, u32::MAX - 1)
}

#[test]
fn guards_precede_policy_routes_but_never_local_delivery() {
    for (rule, expected) in [
        ("32001: from all iif eth0 [detached] prohibit proto kernel", 32764),
        ("100: from all iif eth0 prohibit proto unspec", 98),
        ("5270: from all lookup 52", 5268),
        ("1: from all lookup 52", MIN_PRIORITY),
        ("100: from all fwmark 0x1 lookup 7", 32764),
        ("1000: from all lookup [l3mdev-table] proto kernel", 32764),
        ("32765: from all lookup local", 32765),
    ] {
        let listing = format!("0: from all lookup local\n{rule}\n32766: from all lookup main");
        let found = priority(&parse_rules(&listing).1, "local default dev lo table 7");
        assert_eq!(found, expected, "{rule}");
    }
}
