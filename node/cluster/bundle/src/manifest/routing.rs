//! Which requests are an app's, and how they are shared out over its processes.

use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::web::RawWeb;
use super::{Manifest, ManifestError, check_name, line_of};

/// Most host names that an app has beside the first one, and most paths.
const MAX_NAMES: usize = 100;
const MAX_PATHS: usize = 32;
const MAX_PATH_BYTES: usize = 1024;
/// More requests at once than a cluster could have.
const MAX_IN_FLIGHT: u32 = 1_000_000;

/// What an app says of its requests, where it says more than its host names.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Routing {
    /// Beginnings of paths, without a final slash; with none all paths are the app's.
    #[serde(default)]
    pub paths: Vec<String>,
    #[serde(default)]
    pub balance: Option<Balance>,
    /// Whether a client stays with the process that it had first.
    #[serde(default)]
    pub sticky: bool,
    /// For each client address.
    #[serde(default)]
    pub rate: Option<Rate>,
    /// Requests that are answered at once; more are turned away.
    #[serde(default)]
    pub in_flight: Option<u32>,
    /// Maximum connections of one client IP to one load balancer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections_per_ip: Option<u32>,
}

/// How a process is chosen, if not by its speed and load.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Balance {
    RoundRobin,
    LeastConnections,
    /// By the client's address.
    Client,
}

/// So many requests in so much time, all at once or one after the other.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rate {
    pub requests: u32,
    pub per_s: u32,
}

/// One text or several.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string or a list of strings")]
pub(super) enum Texts {
    One(String),
    Several(Vec<String>),
}

impl Texts {
    pub(super) fn all(&self) -> &[String] {
        match self {
            Texts::One(text) => std::slice::from_ref(text),
            Texts::Several(texts) => texts,
        }
    }
}

impl Manifest {
    /// The domains that it names.
    pub fn domains(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.domain).filter(|domain| !domain.is_empty()).chain(&self.aliases)
    }

    /// Every host name whose requests are for it. One such as `*.example.org` stands for all
    /// names with one label more.
    pub fn hosts(&self) -> Vec<String> {
        let mut hosts: Vec<String> = Vec::new();
        for domain in self.domains() {
            let www = (!domain.starts_with("*.")).then(|| format!("www.{domain}"));
            for host in std::iter::once(domain.clone()).chain(www) {
                if !hosts.contains(&host) {
                    hosts.push(host);
                }
            }
        }
        hosts
    }

    /// The beginnings of the paths that are its own; none for all.
    pub fn paths(&self) -> &[String] {
        self.web.routing.as_ref().map_or(&[], |routing| &routing.paths)
    }
}

/// A host name of RFC 1123: labels of letters, digits and hyphens.
/// # Errors
/// When the text is not a host name.
pub fn check_domain(domain: &str) -> Result<(), String> {
    let bare = domain.strip_suffix('.').unwrap_or(domain).to_ascii_lowercase();
    let good = bare.len() <= 253 && bare.split('.').all(|label| check_name(label).is_ok());
    // Only digits in the last label would be an IPv4 address, which no name is.
    let numeric = bare.rsplit('.').next().is_some_and(|l| l.bytes().all(|b| b.is_ascii_digit()));
    if good && !numeric {
        return Ok(());
    }
    Err(format!(
        "expected a host name such as \"photos.test\", got {:?}",
        domain.chars().take(80).collect::<String>()
    ))
}

/// The first domain, and the others.
pub(super) fn domains(
    text: &str,
    raw: &Spanned<Texts>,
) -> Result<(String, Vec<String>), ManifestError> {
    let wrong =
        |message: String| ManifestError { line: Some(line_of(text, raw.span().start)), message };
    let [first, others @ ..] = raw.get_ref().all() else {
        return Err(wrong("an app needs at least one domain".to_owned()));
    };
    if others.len() > MAX_NAMES {
        return Err(wrong(format!("an app can have at most {} domains", MAX_NAMES + 1)));
    }
    check_domain(first).map_err(wrong)?;
    for other in others {
        check_domain(other.strip_prefix("*.").unwrap_or(other)).map_err(wrong)?;
    }
    let plain = |domain: &String| domain.trim_end_matches('.').to_ascii_lowercase();
    let first = plain(first);
    let mut aliases: Vec<String> = Vec::new();
    for alias in others.iter().map(plain) {
        if alias != first && !aliases.contains(&alias) {
            aliases.push(alias);
        }
    }
    Ok((first, aliases))
}

/// What is said of requests, if anything.
pub(super) fn routing(text: &str, web: &RawWeb) -> Result<Option<Routing>, ManifestError> {
    let at = |start: usize| {
        move |message: String| ManifestError { line: Some(line_of(text, start)), message }
    };
    let mut routing = Routing { sticky: web.sticky, ..Routing::default() };
    if let Some(raw) = &web.path {
        let paths = raw.get_ref().all().iter().map(|path| prefix(path));
        let paths = paths.collect::<Result<Vec<String>, _>>().map_err(at(raw.span().start))?;
        if paths.len() > MAX_PATHS {
            return Err(at(raw.span().start)(format!("an app can have at most {MAX_PATHS} paths")));
        }
        // The whole site is no path of it.
        routing.paths = if paths.iter().any(String::is_empty) { Vec::new() } else { paths };
    }
    if let Some(raw) = &web.balance {
        routing.balance = match raw.get_ref().as_str() {
            "fastest" => None,
            "round-robin" => Some(Balance::RoundRobin),
            "least-connections" => Some(Balance::LeastConnections),
            "client" => Some(Balance::Client),
            _ => {
                let message = "expected \"fastest\", \"round-robin\", \"least-connections\" or \
                               \"client\"";
                return Err(at(raw.span().start)(message.to_owned()));
            }
        };
    }
    if let Some(raw) = &web.rate {
        routing.rate = Some(rate(raw.get_ref()).map_err(at(raw.span().start))?);
    }
    for (raw, limit) in [
        (&web.in_flight, &mut routing.in_flight),
        (&web.connections_per_ip, &mut routing.connections_per_ip),
    ] {
        let Some(raw) = raw else { continue };
        if !(1..=MAX_IN_FLIGHT).contains(raw.get_ref()) {
            let message = format!("expected a number from 1 to {MAX_IN_FLIGHT}");
            return Err(at(raw.span().start)(message));
        }
        *limit = Some(*raw.get_ref());
    }
    Ok((routing != Routing::default()).then_some(routing))
}

fn prefix(path: &str) -> Result<String, String> {
    let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#%\\".contains(&byte));
    let has_dots = path.split('/').any(|segment| segment == "." || segment == "..");
    if path.starts_with('/') && is_plain && !has_dots && path.len() <= MAX_PATH_BYTES {
        return Ok(path.trim_end_matches('/').to_owned());
    }
    Err(format!(
        "expected a path prefix such as \"/api\", got {:?}",
        path.chars().take(80).collect::<String>()
    ))
}

fn rate(text: &str) -> Result<Rate, String> {
    let read = |text: &str| {
        let (requests, unit) = text.split_once('/')?;
        let per_s = match unit {
            "s" => 1,
            "m" => 60,
            "h" => 3600,
            _ => return None,
        };
        let is_plain = requests.bytes().all(|byte| byte.is_ascii_digit());
        let requests = requests.parse().ok().filter(|requests| is_plain && *requests > 0)?;
        Some(Rate { requests, per_s })
    };
    read(text).ok_or_else(|| {
        format!(
            "expected a rate such as \"20/s\", \"600/m\" or \"5000/h\", got {:?}",
            text.chars().take(40).collect::<String>()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_manifest;

    fn read(domain: &str, web: &str) -> Result<Manifest, ManifestError> {
        parse_manifest(&format!("name = \"a\"\ndomain = {domain}\n[web]\ncommand = \"x\"\n{web}\n"))
    }

    #[test]
    fn an_app_may_have_several_domains() {
        let all = "[\"A.test\", \"b.test.\", \"*.c.test\", \"a.test\", \"www.a.test\"]";
        let manifest = read(all, "").unwrap();
        assert_eq!(manifest.domain, "a.test");
        assert_eq!(manifest.aliases, ["b.test", "*.c.test", "www.a.test"]);
        let hosts = ["a.test", "www.a.test", "b.test", "www.b.test", "*.c.test", "www.www.a.test"];
        assert_eq!(manifest.hosts(), hosts);
        assert!(read("\"a.test\"", "").is_ok());
        for wrong in ["[]", "[\"*.a.test\"]", "[\"a.test\", \"*\"]", "[\"a.test\", \"x y\"]", "7"] {
            assert_eq!(read(wrong, "").unwrap_err().line, Some(2), "{wrong}");
        }
    }

    #[test]
    fn the_request_queue_and_automatic_rollbacks_can_be_turned_off() {
        let queue = read("\"a.test\"", "request_queue = false").unwrap();
        assert_eq!(queue.web.request_queue, Some(false));
        let rollback = read("\"a.test\"", "auto_rollback = false").unwrap();
        assert_eq!(rollback.web.auto_rollback, Some(false));
        assert_eq!(read("\"a.test\"", "request_queue = 5").unwrap_err().line, Some(5));
    }

    #[test]
    fn what_is_said_of_requests_is_checked() {
        let routing = |web: &str| read("\"a.test\"", web).map(|it| it.web.routing);
        assert_eq!(routing("").unwrap(), None);
        assert_eq!(routing("balance = \"fastest\"\nsticky = false\npath = \"/\"").unwrap(), None);
        let said = "path = [\"/api/\", \"/admin\"]\nbalance = \"client\"\nsticky = true
            rate = \"600/m\"\nin_flight = 50";
        let said = routing(said).unwrap().unwrap();
        assert_eq!(said.paths, ["/api", "/admin"]);
        assert_eq!((said.balance, said.sticky), (Some(Balance::Client), true));
        assert_eq!(
            (said.rate, said.in_flight),
            (Some(Rate { requests: 600, per_s: 60 }), Some(50))
        );
        for wrong in [
            "path = \"api\"",
            "path = \"/a/../b\"",
            "path = \"/a?b\"",
            "balance = \"random\"",
            "rate = \"0/s\"",
            "rate = \"+5/s\"",
            "rate = \"5\"",
            "in_flight = 0",
            "connections_per_ip = 0",
        ] {
            assert_eq!(routing(wrong).unwrap_err().line, Some(5), "{wrong}");
        }
    }
}
