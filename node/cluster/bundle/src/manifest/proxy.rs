//! The keys of `[web]` that configure the load balancer's two sides: trusted proxies in front of
//! it, the protocol to instances, and its own error pages.

use std::collections::BTreeMap;
use std::net::IpAddr;

use rung_proto::Prefix;
use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::web::RawWeb;
use super::{ManifestError, Reader};
use crate::archive::check_path;

/// Enough for the published ranges of the large CDNs.
const MAX_TRUSTED_PROXIES: usize = 512;
const MAX_SERVICE_BYTES: usize = 127;
/// The keys of `[web.error_pages]`.
const ERROR_PAGES: [&str; 8] = ["400", "408", "429", "502", "503", "504", "maintenance", "default"];

/// Present if the manifest has any of these keys, which nodes older than format 11 reject.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Proxy {
    /// Peers whose `X-Forwarded-For` and `X-Forwarded-Proto` are believed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<Prefix>,
    /// Whether instances speak cleartext HTTP/2 instead of HTTP/1.1.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub h2c: bool,
    /// The service to check with the gRPC health protocol; empty for the whole server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc_health: Option<String>,
    /// Files of the bundle, by status code, `maintenance` or `default`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub error_pages: BTreeMap<String, String>,
}

pub(super) type RawErrorPages = BTreeMap<String, Spanned<String>>;

#[derive(Debug, thiserror::Error)]
enum Invalid {
    #[error("expected an address or a network such as \"192.0.2.0/24\", got {0:?}")]
    Network(String),
    #[error("{0} would let every client forge its address; list only the networks of the proxy")]
    Everyone(Prefix),
    #[error("an app can have at most {MAX_TRUSTED_PROXIES} trusted proxies")]
    TooManyProxies,
    #[error("expected \"http1\", \"h2c\" or \"tcp\"; gRPC servers need \"h2c\"")]
    Protocol,
    #[error("a gRPC health check needs protocol = \"h2c\"")]
    HealthWithoutH2c,
    #[error("expected \"grpc\", or a service such as \"grpc:shop.v1.Orders\"")]
    Service,
    #[error("the load balancer has no error page {0:?}; it has {pages}", pages = ERROR_PAGES.join(", "))]
    Page(String),
    #[error("expected a file in the app's folder, such as \"public/502.html\"")]
    PagePath,
}

/// The service in `health = "grpc"` or `health = "grpc:SERVICE"`.
pub(super) fn grpc_service(health: &str) -> Option<&str> {
    if health == "grpc" { Some("") } else { health.strip_prefix("grpc:") }
}

pub(super) fn proxy(reader: Reader<'_>, raw: &RawWeb) -> Result<Option<Proxy>, ManifestError> {
    let mut proxy = Proxy::default();
    for (index, entry) in raw.trusted_proxies.iter().flatten().enumerate() {
        proxy.trusted_proxies.push(read(reader, entry, |text| match index {
            MAX_TRUSTED_PROXIES.. => Err(Invalid::TooManyProxies),
            _ => network(text),
        })?);
    }
    if let Some(protocol) = &raw.protocol {
        proxy.h2c = read(reader, protocol, |text| match text {
            "http1" | "tcp" => Ok(false),
            "h2c" => Ok(true),
            _ => Err(Invalid::Protocol),
        })?;
    }
    if let Some(health) = &raw.health {
        let h2c = proxy.h2c;
        proxy.grpc_health = read(reader, health, |text| grpc_health(text, h2c))?;
    }
    for (page, path) in raw.error_pages.iter().flatten() {
        proxy.error_pages.insert(page.clone(), read(reader, path, |path| error_page(page, path))?);
    }
    let has_key =
        raw.trusted_proxies.is_some() || raw.protocol.is_some() || raw.error_pages.is_some();
    Ok(has_key.then_some(proxy))
}

fn read<T>(
    reader: Reader<'_>,
    value: &Spanned<String>,
    parse: impl FnOnce(&str) -> Result<T, Invalid>,
) -> Result<T, ManifestError> {
    reader.read(value, |text| parse(text).map_err(|error| error.to_string()))
}

fn network(text: &str) -> Result<Prefix, Invalid> {
    let parsed = match text.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(address) => Prefix::new(address, if address.is_ipv4() { 32 } else { 128 }),
        Err(_) => text.parse(),
    };
    match parsed {
        Ok(network) if network.length() == 0 => Err(Invalid::Everyone(network)),
        Ok(network) => Ok(network),
        Err(_) => Err(Invalid::Network(text.chars().take(80).collect())),
    }
}

fn grpc_health(health: &str, h2c: bool) -> Result<Option<String>, Invalid> {
    let Some(service) = grpc_service(health) else { return Ok(None) };
    if !h2c {
        return Err(Invalid::HealthWithoutH2c);
    }
    if service.len() > MAX_SERVICE_BYTES || !service.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Invalid::Service);
    }
    Ok(Some(service.to_owned()))
}

fn error_page(page: &str, path: &str) -> Result<String, Invalid> {
    if !ERROR_PAGES.contains(&page) {
        return Err(Invalid::Page(page.chars().take(40).collect()));
    }
    let path = path.strip_prefix("./").unwrap_or(path);
    check_path(path).map(|()| path.to_owned()).map_err(|_| Invalid::PagePath)
}

#[cfg(test)]
mod tests {
    use crate::{Manifest, ManifestError, parse_manifest};

    fn parse(web: &str) -> Result<Manifest, ManifestError> {
        parse_manifest(&format!("name = 'a'\ndomain = 'a.test'\n[web]\ncommand = 'x'\n{web}\n"))
    }

    #[test]
    fn proxy_settings_are_read() {
        let text = "trusted_proxies = ['10.1.2.3/8', '2001:db8::1', '::ffff:192.0.2.1']\n\
                    protocol = 'h2c'\nhealth = 'grpc:shop.Orders'\n\
                    [web.error_pages]\n502 = './public/502.html'\nmaintenance = 'm.html'";
        let web = parse(text).unwrap().web;
        let proxy = web.proxy.unwrap();
        let networks: Vec<String> = proxy.trusted_proxies.iter().map(|it| it.to_string()).collect();
        assert_eq!(networks, ["10.0.0.0/8", "2001:db8::1/128", "192.0.2.1/32"]);
        assert!(proxy.h2c);
        assert_eq!((proxy.grpc_health.as_deref(), web.health), (Some("shop.Orders"), None));
        assert_eq!(proxy.error_pages["502"], "public/502.html");
    }

    #[test]
    fn a_connection_limit_is_read() {
        let manifest = parse("connections_per_ip = 20").unwrap();
        assert_eq!(manifest.web.routing.unwrap().connections_per_ip, Some(20));
    }

    #[test]
    fn invalid_values_name_their_line() {
        for wrong in [
            "trusted_proxies = ['cloudflare']",
            "trusted_proxies = ['0.0.0.0/0']",
            "trusted_proxies = ['10.0.0.0/33']",
            "protocol = 'grpc'",
            "health = 'grpc'",
            "health = 'grpc:a b'\nprotocol = 'h2c'",
            "error_pages = { 404 = 'a.html' }",
            "error_pages = { 502 = '../a.html' }",
        ] {
            assert_eq!(parse(wrong).unwrap_err().line, Some(5), "{wrong}");
        }
    }
}
