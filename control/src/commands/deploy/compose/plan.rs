//! The resolved project, as `ctl deploy --dry-run` prints it.

use rung_bundle::manifest::project::MountSource;
use rung_compose::{Resolved, Service};

use crate::render::text::clean;

pub fn render(project: &Resolved) -> String {
    let mut lines = Vec::new();
    for (name, form) in project.summary() {
        lines.push(format!("{name}: {form}"));
        let mut rows = project.services.get(&name).map(rows).unwrap_or_default();
        let routes = project.routes.iter().filter(|(_, (service, _))| *service == name);
        rows.extend(
            routes.map(|(domain, (_, port))| ("domain", format!("{domain} to port {port}"))),
        );
        lines.extend(rows.iter().map(|(label, value)| format!("  {label:12}{value}")));
    }
    lines.push("The images were not read. A VOLUME in one adds a volume to its service.".into());
    lines.iter().map(|line| clean(line) + "\n").collect()
}

fn rows(service: &Service) -> Vec<(&'static str, String)> {
    let (mut rows, placement) = (Vec::new(), &service.placement);
    rows.extend(service.image.clone().map(|it| ("image", it)));
    rows.extend(super::execution::recipe(service).dockerfile.map(|it| ("build", it)));
    rows.extend(service.entrypoint.as_ref().map(|it| ("entrypoint", format!("{it:?}"))));
    rows.extend(service.command.as_ref().map(|it| ("command", format!("{it:?}"))));
    rows.push(("instances", placement.instances.to_string()));
    rows.extend(placement.port.map(|it| ("public port", it.to_string())));
    rows.extend(placement.networks.iter().map(|(name, hosts)| {
        ("network", format!("{name}, as {}", Vec::from_iter(hosts.clone()).join(", ")))
    }));
    rows.extend(placement.depends_on.keys().map(|it| ("after", it.clone())));
    rows.extend(
        service.environment.iter().map(|(name, value)| ("variable", format!("{name}={value}"))),
    );
    rows.extend(
        service
            .options
            .network_sysctls
            .iter()
            .map(|(name, value)| ("sysctls", format!("net.{name}={value}"))),
    );
    for mount in &service.options.mounts {
        let source = match &mount.source {
            MountSource::Volume { index, .. } => {
                format!("the volume {}", placement.volumes[*index])
            }
            MountSource::Image(path) => format!("a copy of ./{}", service.copies[path]),
            MountSource::Tmpfs(_) => "memory".to_owned(),
            MountSource::Text { .. } => "a secret or config".to_owned(),
        };
        let access = if mount.is_read_only { ", read-only" } else { "" };
        rows.push(("mount", format!("{} from {source}{access}", mount.target)));
    }
    rows
}
