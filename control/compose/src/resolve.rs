//! Combines a project with its [`Settings`] into what a deploy sends to the cluster.

use std::collections::{BTreeMap, BTreeSet};

use rung_bundle::manifest::project::{Completion, Login, MountSource, Networks, Store};
use rung_proto::Role;
use serde::Serialize;

use crate::error::{Error, Findings, invalid};
use crate::load::{Input, Project, load};
use crate::mounts::Mounter;
use crate::ports::{Exposure, exposure, is_tool};
use crate::service::Service;
use crate::settings::Settings;
use crate::spec::{self, effective};
use crate::stores::{self, Stock};
use crate::text::is;

const TASK_TIMEOUT_MS: u64 = 3_600_000;
const REMOTE_CONTEXT: &str = r"^(\w+://|[\w.-]+@[\w.-]+:)";
const HIDDEN: &str = "(hidden)";

#[derive(Default, Serialize)]
pub struct Resolved {
    pub services: BTreeMap<String, Service>,
    pub stores: BTreeMap<String, Store>,
    pub logins: BTreeMap<String, Login>,
    /// The service and the port of each entry of `[compose.domains]`.
    pub routes: BTreeMap<String, (String, u16)>,
    /// Without what `[compose] accept` lists.
    #[serde(flatten)]
    pub findings: Findings,
}

/// # Errors
/// When a file is malformed, or the settings do not fit the project.
pub fn resolve(input: &Input, settings: &Settings) -> Result<Resolved, Error> {
    let mut out = Resolved::default();
    let project = load(input, settings, &mut out.findings)?;
    if let Some((name, role)) =
        settings.stores.iter().find(|it| !project.document.services.contains_key(it.0))
    {
        return Err(invalid(&format!("[{role}]"), format!("there is no service {name}")));
    }
    for (name, spec) in &project.document.services {
        warn_of_values(name, spec, &mut out.findings);
        let (networks, is_internal) = networks(name, spec, &project, &mut out.findings)?;
        if let Some(Stock { role, port, major, login: Ok(login) }) =
            store(name, &project, settings, &mut out.findings)?
        {
            let major = major.filter(|_| !settings.accept.contains(&format!("{name}.image")));
            out.stores
                .insert(name.clone(), Store { role, port, networks, major, sealed: String::new() });
            out.findings.warn(name, stores::differences(role, spec));
            out.logins.insert(name.clone(), login);
            continue;
        }
        let (mut service, findings) =
            (Service::new(name, spec, &mut out.findings), &mut out.findings);
        Mounter {
            source: input.source,
            project: &project,
            settings,
            name,
            service: &mut service,
            findings,
        }
        .add_all(spec)?;
        complete_build(name, &mut service, &project, &mut out.findings)?;
        service.options.own_names =
            Vec::from_iter(BTreeSet::from_iter(networks.values().flatten().cloned()));
        (service.placement.networks, service.options.is_internal) = (networks, is_internal);
        out.services.insert(name.clone(), service);
    }
    out.order(&project)?;
    out.route(&project, settings)?;
    out.findings.unsupported.retain(|name, _| !settings.accept.contains(name));
    Ok(out)
}

/// The form of a store is never chosen here, because a change would hide its data.
fn store(
    name: &str,
    project: &Project,
    settings: &Settings,
    findings: &mut Findings,
) -> Result<Option<Stock>, Error> {
    let (stock, chosen) = (stores::recognize(name, project), settings.stores.get(name));
    match (stock.as_ref().map(|it| (&it.role, &it.login)), chosen) {
        (Some((role, Ok(_))), Some(chosen)) if role == chosen => return Ok(stock),
        (found, Some(role)) => {
            let what = found.and_then(|it| it.1.as_ref().err()).map_or("its image", String::as_str);
            return Err(invalid(
                name,
                format!(
                    "[{role}] cannot match {what}; undo that{}, or add a container under another name",
                    stores::alternative(*role)
                ),
            ));
        }
        (Some((_, Err(what))), None) => findings
            .warn(name, format!("it is a container, because Rung's store cannot match {what}")),
        (Some((role, _)), None) if !settings.containers.contains(name) => {
            return Err(invalid(
                name,
                format!("name it as `service` in [{role}], or add it to [compose] containers"),
            ));
        }
        _ => {}
    }
    Ok(None)
}

fn warn_of_values(name: &str, spec: &spec::Service, findings: &mut Findings) {
    for (variable, value) in &spec.environment {
        let pair = format!("{variable}={}", value.as_deref().unwrap_or_default());
        if is(
            r"^\w*(PASS|SECRET|KEY|TOKEN)\w*=((example|secret|password|admin|root|test)$|.*(change.?(me|this)|replace|insecure|your[-_ ]))",
            &pair,
        ) {
            findings.warn(name, format!("{variable} looks like an example secret"));
        } else if is(r"^(\w+_)?(ENV=dev(elopment)?|DEBUG=(1|true))$", &pair) {
            findings.warn(name, format!("{variable} looks made for development"));
        }
    }
}

/// A service's names in each of its networks, and whether all of those are internal.
fn networks(
    name: &str,
    spec: &spec::Service,
    project: &Project,
    findings: &mut Findings,
) -> Result<(Networks, bool), Error> {
    let links = project
        .document
        .services
        .values()
        .flat_map(|it| &it.links)
        .filter_map(|it| it.split_once(':'));
    let mut names = Vec::from_iter(links.filter(|it| it.0 == name).map(|it| it.1.to_owned()));
    names.extend([name.to_owned(), format!("{}-{name}-1", project.name)]);
    names.extend(spec.container_name.iter().chain(&spec.hostname).cloned());
    let default = spec.networks.is_empty().then(|| ("default".to_owned(), None));
    let (mut networks, mut is_internal) = (Networks::new(), true);
    for (network, attachment) in spec.networks.clone().into_iter().chain(default) {
        let declared = project
            .document
            .networks
            .get(&network)
            .cloned()
            .or((network == "default").then_some(None));
        let declared = declared
            .ok_or_else(|| invalid(name, format!("the network {network} is not defined")))?
            .unwrap_or_default();
        if !is("^(bridge|overlay)?$", &declared.driver.unwrap_or_default())
            || effective(&declared.unknown, "attachable driver_opts enable_ipv6 labels")
                .next()
                .is_some()
        {
            findings.refuse(
                "networks",
                &network,
                "it would have only this project's services, at addresses that Rung assigns",
            );
        }
        is_internal &= declared.internal.0;
        let aliases = attachment.unwrap_or_default().aliases;
        networks
            .insert(network, names.iter().chain(&aliases).map(|it| it.to_lowercase()).collect());
    }
    Ok((networks, is_internal))
}

fn complete_build(
    name: &str,
    service: &mut Service,
    project: &Project,
    findings: &mut Findings,
) -> Result<(), Error> {
    let document = &project.document;
    if service.build.is_none() {
        service
            .image
            .as_ref()
            .ok_or_else(|| invalid(name, "it has neither `image` nor `build`"))?;
        service.build = document
            .services
            .values()
            .filter(|it| it.image == service.image)
            .find_map(|it| it.build.clone());
    }
    if service.build.take_if(|it| is(REMOTE_CONTEXT, &it.context)).is_some() {
        if service.image.is_none() {
            return Err(invalid(name, "its build context is a URL; clone it and use that path"));
        }
        findings.refuse(name, "build.context", "a URL cannot be built; it would use its `image`");
    }
    for grant in service.build.iter().flat_map(|it| &it.secrets) {
        let secret = document
            .secrets
            .get(&grant.source)
            .filter(|it| it.file.is_some() || it.content.is_some());
        let secret = secret.ok_or_else(|| {
            invalid(name, format!("the build secret {} has no value", grant.source))
        })?;
        service
            .build_secrets
            .insert(grant.target.clone().unwrap_or(grant.source.clone()), secret.clone());
    }
    Ok(())
}

impl Resolved {
    /// Stores are ready before any service starts.
    fn order(&mut self, project: &Project) -> Result<(), Error> {
        for (name, spec) in &project.document.services {
            let links =
                spec.links.iter().filter_map(|it| Some((it.split(':').next()?.to_owned(), None)));
            for (other, dependency) in links.chain(spec.depends_on.clone()) {
                let spec::Dependency { condition, required, .. } = dependency.unwrap_or_default();
                let Some(first) = self.services.get_mut(&other) else {
                    if !self.stores.contains_key(&other) && required.is_none_or(|it| it.0) {
                        return Err(invalid(
                            name,
                            format!("it depends on {other}, which is not an active service"),
                        ));
                    }
                    continue;
                };
                if condition == "service_completed_successfully" {
                    (first.placement.is_task, first.placement.start_timeout_ms) =
                        (true, TASK_TIMEOUT_MS);
                    first.options.completion = Completion::Expected;
                }
                if let Some(service) = self.services.get_mut(name) {
                    service
                        .placement
                        .depends_on
                        .insert(other, !is("^(service_started)?$", &condition));
                }
            }
        }
        let mut waiting = BTreeMap::from_iter(
            self.services.iter().map(|(name, it)| (name, &it.placement.depends_on)),
        );
        while let Some((&ready, _)) =
            waiting.iter().find(|it| it.1.keys().all(|it| !waiting.contains_key(it)))
        {
            waiting.remove(ready);
        }
        waiting.keys().next().map_or(Ok(()), |name| Err(invalid(name, "`depends_on` is circular")))
    }

    fn route(&mut self, project: &Project, settings: &Settings) -> Result<(), Error> {
        let mut routed = Vec::from_iter(settings.web.clone());
        for (key, domain) in &settings.domains {
            let target =
                key.split_once(':').and_then(|it| Some((it.0.to_owned(), it.1.parse().ok()?)));
            let target = target
                .filter(|_| settings.web.is_some())
                .ok_or_else(|| invalid(key, "expected SERVICE:PORT, in addition to [web]"))?;
            routed.push(target.clone());
            if self.routes.insert(domain.to_lowercase(), target).is_some() {
                return Err(invalid(domain, "it is the domain of two ports"));
            }
        }
        for (name, port) in &routed {
            let is_public = |spec: &spec::Service| {
                spec.ports.iter().any(|it| exposure(spec, it) == Exposure::Public(*port))
            };
            let service = self
                .services
                .get_mut(name)
                .filter(|_| project.document.services.get(name).is_some_and(is_public));
            let why =
                "it has a domain, but is not published on all addresses, or belongs to a store";
            let service = service.ok_or_else(|| invalid(&format!("{name}:{port}"), why))?;
            service.placement.port.get_or_insert(*port);
            service.options.completion = Completion::Restart;
        }
        for (name, spec) in &project.document.services {
            for port in &spec.ports {
                let (number, findings) = (&port.target, &mut self.findings);
                match exposure(spec, port) {
                    Exposure::Public(it) if routed.contains(&(name.clone(), it)) => {}
                    Exposure::Public(_) if is_tool(spec) => findings.warn(
                        name,
                        format!("port {number} has no domain, because this tool may have no login"),
                    ),
                    Exposure::Public(_) => findings.refuse(
                        name,
                        &format!("ports.{number}"),
                        "only HTTP can be public; if it is that, add it to [compose.domains]",
                    ),
                    Exposure::Unsupported => findings.refuse(
                        name,
                        &format!("ports.{number}"),
                        "UDP and ranges cannot be public",
                    ),
                    Exposure::Store | Exposure::OneAddress => {
                        findings.warn(name, format!("only other services reach port {number}"))
                    }
                }
            }
        }
        Ok(())
    }

    /// What each service becomes, and whether it fails over.
    pub fn summary(&self) -> BTreeMap<String, String> {
        let containers = self.services.iter().map(|(name, Service { placement: it, .. })| {
            let text = match () {
                () if it.is_task => "a task in each deploy",
                () if it.volumes.is_empty() => {
                    "a container; it fails over by a restart on another node"
                }
                () => "a container with a volume; it does not fail over",
            };
            (name.clone(), text.to_owned())
        });
        let stores = self.stores.iter().map(|(name, Store { role, .. })| {
            let loss = if *role == Role::Cache { ", but can lose keys" } else { "" };
            (name.clone(), format!("Rung's [{role}]; it fails over{loss}"))
        });
        containers.chain(stores).collect()
    }

    /// Hides all values and arguments, because no name shows reliably which are secrets.
    pub fn hide_secrets(&mut self) {
        let mut values = Vec::from_iter(self.logins.values_mut().flat_map(|it| &mut it.password));
        for service in self.services.values_mut() {
            values.extend(service.environment.values_mut());
            values.extend(service.build.iter_mut().flat_map(|it| it.args.values_mut().flatten()));
            for words in
                [&mut service.command, &mut service.entrypoint, &mut service.healthcheck.test]
                    .into_iter()
                    .flatten()
            {
                let shown = words.iter().take(1).filter(|it| is(r"^[\w./-]*$", it)).count();
                words.truncate(shown + 1);
                values.extend(words.get_mut(shown));
            }
            values.extend(service.options.mounts.iter_mut().filter_map(
                |it| match &mut it.source {
                    MountSource::Text { content, .. } => Some(content),
                    _ => None,
                },
            ));
        }
        values.into_iter().for_each(|value| HIDDEN.clone_into(value));
    }
}
