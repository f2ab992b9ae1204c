//! The URLs at which visitors reach the load balancers.

use rung_control_plane::State;
use rung_control_plane::decisions::certificates::{has_certificate, is_public};

use crate::machine::addresses::{HTTP_PORT, HTTPS_PORT};
use crate::machine::settings::Settings;

/// The public URL of a domain. It is HTTPS if the domain has a certificate or is about to get one.
pub fn site_url(domain: &str, state: &State, settings: &Settings) -> String {
    let is_secure =
        has_certificate(domain, state) || state.authority.is_some() && is_public(domain);
    let (scheme, standard, chosen, default) = match is_secure {
        true => ("https", 443, settings.ports.https, HTTPS_PORT),
        false => ("http", 80, settings.ports.http, HTTP_PORT),
    };
    match chosen.unwrap_or(default.address(settings).port()) {
        port if port == standard => format!("{scheme}://{domain}"),
        port => format!("{scheme}://{domain}:{port}"),
    }
}
