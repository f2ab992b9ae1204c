//! The addresses of this machine that a node listens on, and their names.
//!
//! When a machine boots they may come later than the node does.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use rung_host::machine::listening::{self, AddressError, Interfaces, Kernel};
use rung_host::machine::settings::Settings;
use rung_proto::Failure;
use tokio::time::{Instant, sleep};

const PATIENCE: Duration = Duration::from_secs(600);
const LOOK: Duration = Duration::from_millis(300);

/// Chooses the local address for each public address. `previous` are the settings of the last
/// start of a node that has joined; only such a node waits for addresses that are absent.
///
/// # Errors
/// When an address is absent: at once for a new node, otherwise after ten minutes.
pub async fn resolve(settings: &mut Settings, previous: Option<&Settings>) -> Result<(), Failure> {
    let end = Instant::now() + PATIENCE;
    let mut logged = None;
    settings.translated = loop {
        let attempt = match previous.is_none() || Kernel.holds(settings.bind) {
            true => listening::translate(settings, previous, &Kernel),
            false => Err(AddressError::Missing(settings.bind)),
        };
        let error = match attempt {
            Ok(translated) => break translated,
            Err(error) if previous.is_none() || Instant::now() >= end => return Err(error.into()),
            Err(error) => error,
        };
        if logged.replace(error) != Some(error) {
            let next = Failure::from(error).next;
            tracing::warn!(next, "{error}; waiting for it");
        }
        sleep(LOOK).await;
    };
    for address in &settings.translated {
        tracing::info!(
            public = %address.advertised,
            local = %address.local,
            "listening on a local address for the public one (NAT); --public-bind selects it"
        );
    }
    Ok(())
}

/// The names by which this machine itself knows the node, for whoever looks at its admin port.
pub fn own_names(settings: &Settings) -> Vec<String> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let hosts = read("/etc/hosts");
    let mut names = vec![settings.name.clone()];
    names.extend(names_of(settings.bind, &hosts).map(str::to_owned));
    for domain in search_domains(&read("/etc/resolv.conf")) {
        names.extend([&settings.name, &host].map(|name| format!("{name}.{domain}")));
    }
    names.push(host);
    names
}

/// The names that a text like `/etc/hosts` gives an address.
fn names_of(address: IpAddr, hosts: &str) -> impl Iterator<Item = &str> {
    let lines = hosts.lines().map(|line| line.split('#').next().unwrap_or_default());
    lines.flat_map(move |line| {
        let mut words = line.split_whitespace();
        let is_it = words.next().and_then(|word| word.parse().ok()) == Some(address);
        words.filter(move |_| is_it)
    })
}

/// The domains in which a text like `/etc/resolv.conf` looks names up.
fn search_domains(resolver: &str) -> impl Iterator<Item = &str> {
    resolver.lines().flat_map(|line| {
        let mut words = line.split_whitespace();
        let is_it = matches!(words.next(), Some("search" | "domain"));
        words.filter(move |word| is_it && *word != ".").map(|word| word.trim_end_matches('.'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_knows_its_names() {
        let hosts = "127.0.0.1 localhost\n10.0.0.1\tn1.example n1 # first\n#10.0.0.1 no\n\n::1";
        let names = |address: &str| names_of(address.parse().unwrap(), hosts).collect::<Vec<_>>();
        assert_eq!(names("10.0.0.1"), ["n1.example", "n1"]);
        assert!(names("10.0.0.2").is_empty());
        let resolver = "nameserver 10.0.0.9\nsearch corp.example. lan\noptions ndots:1\n";
        assert_eq!(search_domains(resolver).collect::<Vec<_>>(), ["corp.example", "lan"]);
    }
}
