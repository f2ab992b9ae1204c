//! Private services: which apps call them, and the checks that keep both sides consistent.

use rung_api::{Finding, Operator, Severity};
use rung_bundle::Manifest;
use rung_bundle::manifest::Service;
use rung_proto::{Code, Failure, NodeId};

use crate::state::State;

impl State {
    /// The private service with this name.
    pub fn service(&self, name: &str) -> Option<&Service> {
        self.apps.get(name)?.manifest()?.service()
    }

    /// The names of the services that a release calls.
    pub fn services_of<'a>(
        &'a self,
        app: &str,
        release: u32,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let release = self.apps.get(app).and_then(|app| app.releases.get(&release));
        release.into_iter().flat_map(|it| it.manifest.links()).map(|(_, link)| link.app.as_str())
    }

    /// The other apps that call a service.
    pub(crate) fn callers_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a str> {
        let manifests = self.apps.values().filter_map(|app| app.manifest());
        let calls = move |it: &&Manifest| it.links().any(|(_, link)| link.app == service);
        manifests.filter(calls).map(|it| it.name.as_str()).filter(move |name| *name != service)
    }

    /// Each node with each service that one of its instances or runs calls. Pairs may repeat.
    pub fn service_uses(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let instances = self.instances.values().map(|it| (it.node, &it.app, it.release));
        let runs = self.active_runs().filter_map(|it| Some((it.node?, &it.app, it.release)));
        instances.chain(runs).flat_map(move |(node, app, release)| {
            self.services_of(app, release).map(move |service| (node, service))
        })
    }
}

/// Records the protocol of each service that a new release calls.
pub(crate) fn resolve_links(manifest: &mut Manifest, state: &State) -> Result<(), Failure> {
    let own = manifest.service().cloned();
    for (variable, link) in manifest.services.iter_mut().flatten() {
        let name = &link.app;
        let service = if *name == manifest.name { own.as_ref() } else { state.service(name) };
        let Some(service) = service else {
            return Err(Failure::new(
                Code::NotFound,
                format!("there is no private service {name}"),
            )
            .because(format!("[services] {variable} names it"))
            .next(format!("deploy {name} first, with private = true in its [web] section")));
        };
        link.is_tcp = service.is_tcp;
    }
    Ok(())
}

/// Refuses a release that the app's callers could not reach.
pub(crate) fn check_callers(manifest: &Manifest, state: &State) -> Result<(), Failure> {
    let (name, is_tcp) = (&manifest.name, manifest.service().map(|service| service.is_tcp));
    for caller in state.apps.values().filter(|app| app.name != *name) {
        let mut links = caller.manifest().into_iter().flat_map(Manifest::links);
        let broken = links.find(|(_, link)| link.app == *name && Some(link.is_tcp) != is_tcp);
        if let Some((variable, link)) = broken {
            let protocol = if link.is_tcp { "TCP" } else { "HTTP" };
            let what = format!("{name} must remain a private {protocol} service");
            return Err(Failure::new(Code::Precondition, what)
                .because(format!("{} calls it", caller.name))
                .next(format!("first deploy {} without [services] {variable}", caller.name)));
        }
    }
    Ok(())
}

/// Checks that a deployer may call the services that a manifest names.
///
/// # Errors
/// When a service is not among the deployer's apps and does not list the app as a caller.
pub fn authorize(deployer: &Operator, manifest: &Manifest, state: &State) -> Result<(), Failure> {
    let app = &manifest.name;
    let is_allowed = |name: &str| {
        deployer.grant.covers_app(name)
            || state.service(name).is_some_and(|service| service.callers.contains(app))
    };
    let Some((_, link)) = manifest.links().find(|(_, link)| !is_allowed(&link.app)) else {
        return Ok(());
    };
    let (name, service) = (&deployer.name, &link.app);
    Err(Failure::new(Code::Forbidden, format!("{name} may not connect {app} to {service}"))
        .because(format!("the token does not cover {service}, which does not list the caller"))
        .next(format!("add {app:?} to [web] callers of {service}")))
}

/// The apps that call a service that does not exist.
pub fn findings(state: &State) -> Vec<Finding> {
    let manifests = state.apps.values().filter_map(|app| app.manifest());
    let links = manifests.flat_map(|it| it.links().map(move |(_, link)| (&it.name, &link.app)));
    let missing = links.filter(|(_, service)| state.service(service).is_none());
    let findings = missing.map(|(app, service)| {
        let message = format!("{app} calls the private service {service}, which does not exist");
        let next = format!("deploy or restore {service}, or remove it from [services] of {app}");
        Finding::new(Severity::Problem, "services", message, &next).of_app(app)
    });
    findings.collect()
}
