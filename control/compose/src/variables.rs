//! `[env]`: secrets are generated or asked for, and local addresses become the app's domain.

use std::collections::{BTreeMap, BTreeSet};

use rung_bundle::check_variable;
use toml::{Table, Value, toml};

use crate::interpolate::Variables;
use crate::layout::{App, Layout};
use crate::stores::{STORES, part_of};
use crate::text::{MARK, is, reference, references, show, to_name, url};
use crate::{Translation, scripts};

/// Variables that stand for the site's domain.
pub const DOMAIN_NAMES: [&str; 2] = ["DOMAIN", "DOMAIN_NAME"];
/// Keys that only the app itself must know, as opposed to those of another service.
const SIGNING_KEY: &str = r"^(SECRET(_KEY)?|(\w+_)?(SECRET_KEY_BASE|(CSRF|DJANGO|FLASK|JWT|SESSION|COOKIE|NEXTAUTH)_SECRET(_KEY)?)|(APP|AUTH)_SECRET(_KEY)?)$";
const ACCOUNT: &str = "ADMIN|SUPERUSER";
const PLACEHOLDER_HOST: &str = r"\b(localhost|127\.0\.0\.1|example\.(com|org|net))\b";

/// Whether a value must stay out of a manifest.
pub fn is_secret(name: &str, value: &str) -> bool {
    let secret = r"(PASSWORD|PASSWD|PASSPHRASE|SECRET|TOKEN|APIKEY|(^|_)(PASS|PWD?|KEYS?|SALT|CREDENTIALS))(_BASE|_HASH)?$";
    is(secret, name) && !is("^(|true|false|yes|no|0|1)$", value)
}

fn is_for_development(name: &str, value: &str) -> bool {
    is("(^|_)DEBUG$", name) && is(r"^(1|true|on|yes|\*)$", value)
        || is("(^|_)ENV(IRONMENT)?$", name) && is("^(dev|development|local|test)$", value)
        || is("SETTINGS", name) && is(r"\.(dev|development|local|test)$", value)
}

/// The variable that holds the address of a private service.
pub fn link(service: &App) -> String {
    format!("SERVICE_{}_URL", to_name(&service.first().name).replace('-', "_").to_uppercase())
}

/// Replaces each example secret on which several apps must agree with one generated secret.
pub fn share_secrets(layout: &mut Layout, out: &mut Translation) {
    let hosts = layout.apps.iter().flat_map(|it| it.first().host_names());
    let hosts: Vec<_> = hosts.map(str::to_owned).collect();
    let secret_in = |name: &str, value: &str| match url(value) {
        Some([_, _, password, host, ..]) => {
            hosts.iter().any(|it| it == host).then(|| password.to_owned())
        }
        None => (is_secret(name, value) && !is(ACCOUNT, name)).then(|| value.to_owned()),
    };
    let mut names = BTreeMap::new();
    for app in &layout.apps {
        for (name, value) in app.first().env.iter().filter(|it| is_secret(it.0, it.1)) {
            let mut others = layout.others(app).flat_map(|it| &it.services).flat_map(|it| &it.env);
            let mut all = layout.apps.iter().flat_map(|it| &it.services);
            if (app.first().backing_port().is_some() || is(SIGNING_KEY, name))
                && others.any(|it| secret_in(it.0, it.1).as_ref() == Some(value))
                && !all.any(|it| it.command_line().contains(value))
            {
                names.entry(value.clone()).or_insert(format!("SHARED_{name}"));
            }
        }
    }
    for service in layout.apps.iter_mut().flat_map(|it| &mut it.services) {
        for (name, value) in &mut service.env {
            let Some((old, new)) = secret_in(name, value).and_then(|it| names.get_key_value(&it))
            else {
                continue;
            };
            let new = reference(new);
            *value = if value == old {
                new
            } else {
                value.replacen(&format!(":{old}@"), &format!(":{new}@"), 1)
            };
            if service.keys["healthcheck"].to_string().contains(old) {
                service.keys["healthcheck"].take();
                out.note(
                    &service.name,
                    "`healthcheck` is not honored: it has the example password",
                );
            }
        }
    }
    out.shared.extend(names.into_values());
}

/// Translates the variables of one service. `dirs` are the app's data directories.
pub fn translate(
    layout: &Layout,
    app: &App,
    variables: &Variables,
    dirs: &[String],
    out: &mut Translation,
) -> Table {
    let (mut env, mut dropped, mut doubtful) = (Table::new(), Vec::new(), Vec::new());
    let server = |name: &str, value: &str| {
        layout.apps.iter().find(|it| it.first().port_in(name, value).is_some())
    };
    let prefixes: BTreeSet<_> = variables
        .iter()
        .filter(|it| server(it.0, it.1).is_some())
        .filter_map(|it| Some(part_of(it.0)?.0))
        .collect();
    let is_provided = |name: &str| {
        out.shared.contains(name)
            || app.stores.iter().any(|it| name.split('.').next() == Some(it.0.variable))
    };
    for (name, value) in variables.iter().filter(|it| !is("^(PORT|HOST)$", it.0)) {
        let (server, is_linked) = (server(name, value), references(value).any(is_provided));
        let is_storage = is_linked
            || server.is_some()
            || dirs.iter().any(|it| value.contains(it))
            || part_of(name).is_some_and(|it| prefixes.contains(it.0))
            || is(
                "(DB|DATABASE|SQL)_(ENGINE|TYPE|CONNECTION|DRIVER|DIALECT|ADAPTER|CLIENT)$",
                name,
            );
        let has_login = server.is_none()
            && url(value)
                .is_some_and(|it| !it[1].is_empty() || !it[2].is_empty() || is("WEBHOOK", name));
        let is_unused = app.is_private
            && is("^(MYSQL|MARIADB)_ROOT_PASSWORD$", name)
            && variables.keys().any(|it| it.ends_with("_USER"));
        let new = if (is(SIGNING_KEY, name) || is_unused) && !is_linked {
            toml! { random = 64 }.into()
        } else if check_variable(name, value).is_err()
            || is_for_development(name, value)
            || app.is_main && !layout.is_production && !is_storage
        {
            dropped.push(name.as_str());
            continue;
        } else if !is_linked
            && (is_secret(name, value)
                || has_login
                || *value == reference(name)
                || is(ACCOUNT, name) && is(r"@example\.|^[^/]+:", value))
        {
            toml! { required = true }.into()
        } else {
            let new = public_address(layout, name, value, server).unwrap_or_else(|| value.clone());
            let is_unreachable = server.is_some_and(|it| app.is_from_source || !it.is_private);
            if new != *value
                || is_unreachable
                || is(PLACEHOLDER_HOST, value)
                || is("PROXY|PROXIES|HTTPS|PROTOCOL|COOKIE_SECURE", name)
            {
                doubtful.push(name.as_str());
            }
            for source in references(&new).filter(|it| !is_provided(it)) {
                env.entry(source).or_insert(toml! { required = true }.into());
            }
            let address =
                server.filter(|it| app.is_from_source && it.is_private).and_then(|server| {
                    let [.., host, port, rest] = url(&new)?;
                    let start = new
                        .strip_suffix(rest)?
                        .strip_suffix(port)?
                        .trim_end_matches(':')
                        .strip_suffix(host)?;
                    Some(format!(
                        "{start}{}{rest}",
                        reference(&format!("{}.address", link(server)))
                    ))
                });
            entry(&address.unwrap_or(new))
        };
        let shared = references(value).filter(|it| out.shared.contains(*it));
        env.extend(shared.map(|it| (it.to_owned(), toml! { random = 64 }.into())));
        env.insert(name.clone(), new);
    }
    out.list(&layout.file_name(app), "dropped development or reserved variables", dropped);
    out.list(
        &layout.file_name(app),
        "check these against your domain, HTTPS and servers",
        doubtful,
    );
    env
}

/// Replaces the address at which a public app runs under Compose.
fn public_address(
    layout: &Layout,
    name: &str,
    value: &str,
    server: Option<&App>,
) -> Option<String> {
    let main = layout.apps.first()?;
    let Some(["http" | "https", _, _, host, port, rest]) = url(value) else {
        let is_list = is("(_HOSTS|_DOMAINS)$", name)
            && !value.starts_with('[')
            && is(r"\blocalhost\b", value);
        let separator = if value.contains(' ') && !value.contains(',') { ' ' } else { ',' };
        return is_list.then(|| format!("{}{separator}{value}", layout.domain(main)));
    };
    let publishes = |it: &&App| {
        !port.is_empty() && it.first().keys["ports"].to_string().contains(&format!("{port}:"))
    };
    let own = is("(^|(BASE|APP|SITE|PUBLIC|ROOT|EXTERNAL)_)URL$", name).then_some(main);
    let local = layout.apps.iter().find(publishes).or(own).filter(|_| is(PLACEHOLDER_HOST, host));
    let domain = layout.domain(server.or(local).filter(|it| it.is_public)?);
    // No certificate authority issues certificates for `.test`.
    Some(format!("http{}://{domain}{rest}", if domain.ends_with(".test") { "" } else { "s" }))
}

pub fn entry(value: &str) -> Value {
    match value.split(MARK).collect::<Vec<_>>()[..] {
        [plain] => plain.into(),
        ["", name, ""] => {
            BTreeMap::from_iter(["from", "part"].into_iter().zip(name.split('.'))).into()
        }
        _ => BTreeMap::from([("template", show(&value.replace('$', "$$")))]).into(),
    }
}

/// Adds what the main app's code reads and the declarations do not set.
pub fn complete(layout: &Layout, manifest: &Table, env: &mut Table) {
    let options = layout.options;
    let detected = options.detected.as_ref().and_then(|it| it.get("env"));
    let has_source = |value: &&Value| match value.get("from").and_then(Value::as_str) {
        Some(from) => {
            STORES.iter().any(|it| it.variable == from && manifest.contains_key(it.section))
        }
        None => value.as_str().is_none_or(|it| !it.contains("rung_")),
    };
    for name in &options.variables {
        let value = match detected.and_then(|it| it.get(name)).filter(has_source) {
            Some(value) if !layout.is_production || value.get("random").is_some() => value.clone(),
            _ if !layout.is_production && DOMAIN_NAMES.contains(&name.as_str()) => {
                options.domain.as_str().into()
            }
            _ => continue,
        };
        env.entry(name).or_insert(value);
    }
    let main = layout.apps[0].first();
    let mut names = scripts::start_variables(layout.source, main);
    names.extend(main.stage.iter().flat_map(|it| it.env.keys().cloned()));
    for name in names.into_iter().filter(|it| is(SIGNING_KEY, it)) {
        env.entry(name).or_insert(toml! { random = 64 }.into());
    }
}
