//! Writes the `rung.toml` of a project: its files, its domains and the form of each store.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::Role;
use toml::Value;

use crate::error::{Error, Findings};
use crate::load::{Input, Project, load};
use crate::ports::{Exposure, exposure, is_other_protocol, is_tool};
use crate::settings::Settings;
use crate::stores;
use crate::text::to_name;

/// The lines of `[web]` that keep the logins of a new app off plain HTTP.
pub const HTTPS_REDIRECT: &str =
    "# Applies to each name once it has a certificate.\nhttps = \"redirect\"";

/// Uses only the files and profiles of `settings`.
///
/// # Errors
/// When a file is missing or malformed.
pub fn manifest(
    input: &Input,
    settings: &Settings,
    name: &str,
    domain: &str,
) -> Result<String, Error> {
    let project = load(input, settings, &mut Findings::default())?;
    let quote = |text: &str| Value::from(text);
    let (mut stores, mut containers) = (BTreeMap::new(), Vec::new());
    for name in project.document.services.keys() {
        match stores::recognize(name, &project) {
            Some(stock) if stock.login.is_ok() && !stores.contains_key(&stock.role) => {
                stores.insert(stock.role, name);
            }
            stock => containers.extend(stock.map(|_| name.clone())),
        }
    }
    let (ports, mut text) = (public_ports(&project), format!("name = {}\n", quote(name)));
    let services = &project.document.services;
    let entry = |service: &str, lines: String| -> String {
        let prefix = if services.len() > 1 && is_tool(&services[service]) { "# " } else { "" };
        lines.lines().flat_map(|line| [prefix, line, "\n"]).collect()
    };
    text.extend(ports.first().map(|it| entry(it.0, format!("domain = {}", quote(domain)))));
    text += "sandbox = true\n\n# Every deploy reads these files and .env.\n[compose]\n";
    for (key, list) in
        [("files", &settings.files), ("profiles", &settings.profiles), ("containers", &containers)]
    {
        text.extend(list.first().map(|_| format!("{key} = {}\n", Value::from(list.clone()))));
    }
    if let [(web, port), others @ ..] = &ports[..] {
        text.extend(others.first().map(|_| "\n[compose.domains]\n"));
        for (name, port) in others {
            let is_only = ports.iter().filter(|it| to_name(it.0) == to_name(name)).count() == 1;
            let key = format!("{name}:{port}");
            let host = format!("{}.{domain}", to_name(if is_only { name } else { &key }));
            text += &entry(name, format!("{} = {}", quote(&key), quote(&host)));
        }
        text += "\n# The port behind `domain`.\n";
        text += &entry(
            web,
            format!("[web]\nservice = {}\nport = {port}\n{HTTPS_REDIRECT}", quote(web)),
        );
    }
    for (role, name) in stores {
        text += &format!("\n[{role}]\nservice = {}\n", quote(name));
        if role == Role::Db {
            // The images on Debian sort as en_US.utf8, and those on Alpine by bytes.
            let is_alpine =
                project.document.services[name].image.iter().any(|it| it.contains("alpine"));
            text += if is_alpine {
                "engine = \"postgres\"\n"
            } else {
                "engine = \"postgres\"\nlocale = \"en-US\"\n"
            };
        }
    }
    Ok(text)
}

/// The one that is published as port 80 comes first, and then those on which no service depends.
/// Tools come last.
fn public_ports(project: &Project) -> Vec<(&str, u16)> {
    let (services, mut ranked, mut seen) =
        (&project.document.services, Vec::new(), BTreeSet::new());
    for (name, service) in services {
        let is_inner = services.values().any(|it| it.depends_on.contains_key(name));
        for port in &service.ports {
            if let Exposure::Public(number) = exposure(service, port)
                && !is_other_protocol(number)
            {
                ranked.push((
                    (is_tool(service), port.published != "80", is_inner),
                    (name.as_str(), number),
                ));
            }
        }
    }
    ranked.sort_by_key(|it| it.0);
    ranked.into_iter().map(|it| it.1).filter(|it| seen.insert(*it)).collect()
}
