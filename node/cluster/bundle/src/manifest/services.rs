//! Private services: the keys of `[web]` that define one, and `[services]`, which calls one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::web::RawWeb;
use super::{Manifest, ManifestError, Reader, check_name, check_variable};

const MAX_SERVICES: usize = 32;
const MAX_CALLERS: usize = 256;

/// Present if `[web]` has the key `private`, which nodes older than format 16 reject.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Service {
    pub is_private: bool,
    /// Whether connections are forwarded as bytes instead of HTTP requests.
    pub is_tcp: bool,
    /// The apps whose deployers may name this service.
    pub callers: BTreeSet<String>,
}

/// An entry of `[services]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ServiceLink {
    pub app: String,
    /// Set by the deploy, so that the caller's URL is known even while the service is absent.
    pub is_tcp: bool,
}

pub(super) type RawServices = BTreeMap<String, Spanned<String>>;

impl Manifest {
    /// Its settings as a private service, if it is one.
    pub fn service(&self) -> Option<&Service> {
        self.web.service.as_ref().filter(|service| service.is_private)
    }

    pub fn is_private(&self) -> bool {
        self.service().is_some()
    }

    /// Whether other apps reach it only by naming it in `[services]`.
    pub fn restricts_callers(&self) -> bool {
        self.is_sandboxed() || self.service().is_some_and(|it| !it.callers.is_empty())
    }

    /// The services that it calls, with the names of their variables.
    pub fn links(&self) -> impl Iterator<Item = (&String, &ServiceLink)> {
        self.services.iter().flatten()
    }

    /// Rejects the settings that would have no effect on a private service.
    pub(super) fn check_service(&self) -> Result<(), ManifestError> {
        let Some(Service { is_tcp, .. }) = self.service() else { return Ok(()) };
        let (web, routing) = (&self.web, self.web.routing.clone().unwrap_or_default());
        let public = [
            ("`domain`", !self.domain.is_empty()),
            ("[static]", self.files.is_some()),
            ("[cdn]", self.cdn.is_some()),
            ("`path`", !routing.paths.is_empty()),
            ("`https`", web.https_only),
            ("`error_pages`", web.proxy.as_ref().is_some_and(|it| !it.error_pages.is_empty())),
            ("`connections_per_ip`", routing.connections_per_ip.is_some()),
        ];
        let http = [
            ("`rate`", routing.rate.is_some()),
            ("`in_flight`", routing.in_flight.is_some()),
            ("`sticky`", routing.sticky),
            ("`compress`", web.compress.is_some()),
            ("`request_queue`", web.request_queue.is_some()),
            ("`auto_rollback`", web.auto_rollback.is_some()),
            ("`buffer`", web.buffer_bytes.is_some()),
            ("a range of `instances`", web.instances.is_range()),
        ];
        let message = match (public.iter().find(|it| it.1), http.iter().find(|it| it.1)) {
            (Some((key, _)), _) => format!("a private service has no public route; remove {key}"),
            (_, Some((key, _))) if *is_tcp => format!("{key} needs HTTP, not protocol = \"tcp\""),
            _ => return Ok(()),
        };
        Err(ManifestError { line: None, message })
    }
}

pub(super) fn service(reader: Reader<'_>, raw: &RawWeb) -> Result<Option<Service>, ManifestError> {
    let is_private = raw.private == Some(true);
    let is_tcp = reader.optional(&raw.protocol, |protocol| match protocol == "tcp" {
        true if !is_private => Err("protocol = \"tcp\" needs private = true".to_owned()),
        is_tcp => Ok(is_tcp),
    })?;
    let callers: Option<BTreeSet<String>> =
        reader.optional(&raw.callers, |names| match names.len() {
            _ if !is_private => Err("`callers` needs private = true".to_owned()),
            0..=MAX_CALLERS => names.iter().map(|it| check_name(it).map(|()| it.clone())).collect(),
            _ => Err(format!("a service can list at most {MAX_CALLERS} callers")),
        })?;
    let (is_tcp, callers) = (is_tcp == Some(true), callers.unwrap_or_default());
    Ok(raw.private.map(|is_private| Service { is_private, is_tcp, callers }))
}

pub(super) fn links(
    reader: Reader<'_>,
    raw: &RawServices,
) -> Result<BTreeMap<String, ServiceLink>, ManifestError> {
    let link = |variable: &String, app: &String| {
        if raw.len() > MAX_SERVICES {
            return Err(format!("an app can call at most {MAX_SERVICES} services"));
        }
        check_variable(variable, "").and_then(|()| check_name(app))?;
        Ok((variable.clone(), ServiceLink { app: app.clone(), is_tcp: false }))
    };
    raw.iter().map(|(variable, app)| reader.read(app, |app| link(variable, app))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOMAIN: &str = "domain = 'a.test'";

    fn parse(top: &str, web: &str) -> Result<Manifest, ManifestError> {
        crate::parse_manifest(&format!("name = 'a'\n{top}\n[web]\ncommand = 'x'\n{web}"))
    }

    #[test]
    fn only_an_app_with_a_domain_has_a_site() {
        for (top, web) in
            [("", "private = true"), (DOMAIN, "private = false"), (DOMAIN, "[services]")]
        {
            let manifest = parse(top, web).unwrap();
            assert_eq!(manifest.has_site(), top == DOMAIN, "{web}");
        }
    }

    #[test]
    fn contradictory_settings_are_rejected() {
        for (top, web, cause) in [
            ("", "", "private = true"),
            (DOMAIN, "private = true", "remove `domain`"),
            ("", "private = true\n[static]\ndir = 'a'", "remove [static]"),
            (DOMAIN, "protocol = 'tcp'", "needs private"),
            (DOMAIN, "callers = ['b']", "needs private"),
            ("", "private = true\nprotocol = 'tcp'\nrate = '1/s'", "needs HTTP"),
            (DOMAIN, "[services]\nPORT = 'b'", "set by Rung"),
            (DOMAIN, "[services]\nB = 'http://b'", "a name must"),
        ] {
            let error = parse(top, web).unwrap_err();
            assert!(error.message.contains(cause), "{web}: {error}");
        }
    }
}
