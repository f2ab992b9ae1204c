//! Assigns services to apps, and orders the apps.

use rung_bundle::build::Source;
use serde_json::json;

use crate::dockerfile::{Stage, port};
use crate::select::DEVELOPMENT;
use crate::service::Service;
use crate::stores::Store;
use crate::text::{groups, is, to_name};
use crate::{Error, Options, Translation, invalid, load};

pub struct Layout<'a> {
    pub source: &'a dyn Source,
    pub options: &'a Options,
    /// Whether a Compose file states the production settings.
    pub is_production: bool,
    pub apps: Vec<App>,
}

#[derive(Default)]
pub struct App {
    /// They share an image. The first is the web process, if there is one.
    pub services: Vec<Service>,
    /// The services among them that run once.
    pub tasks: Vec<String>,
    pub is_main: bool,
    pub is_public: bool,
    pub is_private: bool,
    pub is_from_source: bool,
    pub port: Option<u16>,
    /// Rung's stores, with the services that they replace.
    pub stores: Vec<(&'static Store, Service)>,
}

impl App {
    pub fn first(&self) -> &Service {
        &self.services[0]
    }

    fn mentions(&self, other: &Service) -> bool {
        self.services.iter().any(|it| it.depends_on(other) || other.port_for(it).is_some())
    }
}

impl<'a> Layout<'a> {
    pub fn new(
        source: &'a dyn Source,
        options: &'a Options,
        dockerfile: Option<&str>,
        out: &mut Translation,
    ) -> Result<Self, Error> {
        let loaded = load(source, options, out)?.into_iter();
        let mut services = loaded
            .map(|(name, keys)| Service::new(source, name, keys))
            .collect::<Result<Vec<_>, _>>()?;
        if let Some(service) = services.iter().find(|it| it.image.is_empty()) {
            return Err(invalid(&service.name, "it has neither `image` nor a local `build`"));
        }
        for at in 0..services.len() {
            let tag = services[at].origin("reference");
            if let Some(built) =
                services.iter().find(|it| it.stage.is_some() && it.keys["image"] == tag)
            {
                (services[at].image, services[at].stage) =
                    (built.image.clone(), built.stage.clone());
            }
        }
        let proxies = remove_tools(&mut services, out);
        let is_own =
            |it: &Service| options.repository_names.iter().any(|name| name == it.image_name());
        let has_app = services.iter().filter(|it| it.backing_port().is_none()).any(|it| {
            it.stage.is_some()
                || is_own(it)
                || dockerfile.is_some()
                || options.detected.is_none()
                || !options.files.is_empty()
                || it.development_sign(source).is_some()
        });
        let sign = services
            .iter()
            .find_map(|it| Some(format!("{} {}", it.name, it.development_sign(source)?)));
        let named =
            out.files.iter().find(|it| is(DEVELOPMENT, it)).map(|it| format!("it is named {it}"));
        let sign = sign.or(named);
        let rank = |it: &Service| {
            let is_called =
                services.iter().any(|by| by.image != it.image && it.port_for(by).is_some());
            let is_served = !it.ports().is_empty()
                || it.is_published()
                || proxies.iter().any(|by| it.port_for(by).is_some());
            let is_built = it.stage.is_some() || is_own(it);
            let is_app = it.backing_port().is_none() && !is_task(it, &services);
            (
                is_app,
                sign.is_some() && is_built,
                is_served,
                !is_called,
                is_built,
                is("^(web|app|front)", &it.name),
                it.keys["command"].is_null(),
            )
        };
        let main = match (0..services.len()).rev().max_by_key(|at| rank(&services[*at])) {
            Some(at) if has_app => services.remove(at),
            _ => Service { name: options.name.clone(), ..Service::default() },
        };
        let is_replaced = options.dockerfile.is_some() || is_own(&main) && options.has_engine;
        services.insert(0, main);
        let is_production = has_app && sign.is_none();
        if let Some(sign) = sign {
            out.note("Compose", format!("the file is for development ({sign}), so it supplies only stores and data directories"));
        }
        if !is_production {
            keep_only_stores(&mut services, out);
        }
        let mut layout = Self { source, options, is_production, apps: Vec::new() };
        layout.group(services, &proxies, out);
        layout.select_build(dockerfile.filter(|_| is_replaced || !is_production), out)?;
        Ok(layout)
    }

    /// The first service is the main one.
    fn group(&mut self, services: Vec<Service>, proxies: &[Service], out: &mut Translation) {
        let facts = services.iter().map(|it| {
            let called = services.iter().filter_map(|by| it.port_for(by)).max();
            let proxied = proxies.iter().filter_map(|by| it.port_for(by)).max();
            // A task follows the longest chain of services that it depends on.
            let earlier = |level: &Vec<&Service>| {
                let next: Vec<_> =
                    services.iter().filter(|it| level.iter().any(|by| by.depends_on(it))).collect();
                (!next.is_empty()).then_some(next)
            };
            let depth =
                || std::iter::successors(Some(vec![it]), earlier).take(services.len()).count();
            (called, proxied, is_task(it, &services).then(depth))
        });
        let mut all: Vec<_> = facts.collect::<Vec<_>>().into_iter().zip(services).collect();
        all[1..].sort_by_key(|((called, _, task), it)| {
            (*task, called.is_none(), it.ports().is_empty())
        });
        for ((called, proxied, task), service) in all {
            let (is_main, is_task) = (self.apps.is_empty(), task.is_some());
            let is_called = called.is_some() || service.backing_port().is_some();
            let shared = self.apps.iter_mut().find(|it| {
                it.first().image == service.image && it.first().backing_port().is_none()
            });
            if let Some(app) = shared.filter(|_| !is_called) {
                app.tasks.extend(is_task.then(|| service.name.clone()));
                app.services.push(service);
            } else if is_task && !is_main {
                out.services.insert(
                    service.name.clone(),
                    "skipped: a one-time task in an image that no app runs".into(),
                );
                out.note(
                    &service.name,
                    format!(
                        "`{}` does not run. If the app needs it, add it to [release]",
                        service.command_line()
                    ),
                );
            } else {
                let is_public =
                    is_main || !is_called && (service.is_published() || proxied.is_some());
                let first = if is_public { proxied } else { called };
                let ports = first.into_iter().chain(service.backing_port()).chain(service.ports());
                let port = ports.filter(|it| *it != 0).min_by_key(|it| is_not_http(*it));
                let is_exposed = service.stage.as_ref().is_some_and(|it| !it.ports.is_empty());
                let is_private = !is_public
                    && (is_called
                        || port.is_some()
                        || service.command_line().is_empty()
                        || is_exposed && service.keys["command"].is_null());
                self.apps.push(App {
                    services: vec![service],
                    is_main,
                    is_public,
                    is_private,
                    port,
                    ..App::default()
                });
            }
        }
    }

    /// Decides between the declared image, `dockerfile` and the source, for the main app.
    fn select_build(
        &mut self,
        dockerfile: Option<&str>,
        out: &mut Translation,
    ) -> Result<(), Error> {
        let (app, options) = (&mut self.apps[0], self.options);
        for service in &mut app.services {
            let mut build =
                json!({ "dockerfile": dockerfile, "args": service.keys["build"]["args"] });
            if dockerfile.is_none() {
                if self.is_production || service.stage.is_none() {
                    continue;
                }
                build = json!({ "context": service.origin("context") });
            } else if self.is_production && service.stage.is_none() {
                out.note(service.origin("reference"), "this repository is built in its place. To pull it instead, replace `dockerfile` and `context` with `reference`");
            }
            match service.build(self.source, &build) {
                Err(_) if dockerfile.is_none() => service.stage = None,
                result => result?,
            }
        }
        let stage = app.first().stage.as_ref();
        let is_usable = self.is_production || stage.is_some_and(Stage::is_for_production);
        out.needs_engine = is_usable && stage.is_some();
        if !is_usable && stage.is_some() {
            out.note(
                app.first().origin("dockerfile"),
                "it starts no production server, so the app is built from source",
            );
        }
        let has_source = options.detected.is_some() && app.first().origin("context") == ".";
        app.is_from_source =
            !is_usable || has_source && !options.has_engine && options.dockerfile.is_none();
        for app in &mut self.apps {
            let (service, stage) = (app.first(), app.first().stage.clone().unwrap_or_default());
            let line = service.command_line();
            let bound =
                groups(r"(?:--port[ =]|(?:--bind| -b)[ =]\S*:)(\d+)\b", &line).map(|[it]| it);
            let stated =
                [bound, service.env.get("PORT").or(stage.env.get("PORT")).map(String::as_str)];
            let ports = stated.into_iter().flatten().filter_map(port).chain(stage.ports.clone());
            app.port = app.port.or(ports.min_by_key(|it| is_not_http(*it)));
        }
        Ok(())
    }

    pub fn others(&self, app: &App) -> impl Iterator<Item = &App> {
        self.apps.iter().filter(move |it| !std::ptr::eq(*it, app))
    }

    /// A private service that no app mentions is presumably named in the main app's code.
    pub fn calls(&self, app: &App, service: &App) -> bool {
        let is_unmentioned = || !self.others(service).any(|it| it.mentions(service.first()));
        service.is_private && (app.mentions(service.first()) || app.is_main && is_unmentioned())
    }

    pub fn name(&self, app: &App) -> String {
        let suffix = if app.is_main { "" } else { &app.first().name };
        to_name(&format!("{}-{suffix}", self.options.name))
    }

    pub fn file_name(&self, app: &App) -> String {
        if app.is_main {
            "rung.toml".into()
        } else {
            format!("rung.{}.toml", to_name(&app.first().name))
        }
    }

    pub fn domain(&self, app: &App) -> String {
        let domain = &self.options.domain;
        match app.first().route().and_then(|rule| groups(r"Host\(`([\w.-]+)`", rule)) {
            Some([host]) if host.ends_with(domain) => host.to_owned(),
            _ if app.is_main => domain.clone(),
            _ => format!("{}.{domain}", to_name(&app.first().name)),
        }
    }

    /// Private services precede their callers. `depends_on` orders the rest.
    pub fn in_order(&self) -> Result<Vec<&App>, Error> {
        let (mut done, mut waiting) = (Vec::<&App>::new(), Vec::from_iter(&self.apps));
        while let Some(first) = waiting.first() {
            let before =
                |at: usize| waiting.iter().enumerate().filter(move |it| it.0 != at).map(|it| *it.1);
            let ready =
                (0..waiting.len()).filter(|at| !before(*at).any(|it| self.calls(waiting[*at], it)));
            let next = ready.min_by_key(|at| {
                before(*at).flat_map(|it| &it.services).any(|it| waiting[*at].mentions(it))
            });
            let next = next.ok_or_else(|| {
                invalid(&first.first().name, "its private services call each other in a cycle")
            })?;
            let app = waiting.remove(next);
            if done.iter().any(|it| self.name(it) == self.name(app)) {
                return Err(invalid(&self.name(app), "two apps would have this name"));
            }
            done.push(app);
        }
        Ok(done)
    }
}

fn is_not_http(port: u16) -> bool {
    [22, 443, 2222, 8443].contains(&port)
}

fn is_task(service: &Service, all: &[Service]) -> bool {
    let awaits = |it: &Service| {
        it.keys["depends_on"][&service.name]["condition"] == "service_completed_successfully"
    };
    let restarts = is("always|unless", &service.keys["restart"].to_string());
    all.iter().any(awaits)
        || !restarts
            && service.ports().is_empty()
            && is(r"(^|[_-])(migrat\w+|init|setup|release)($|[_-])", &service.name)
}

/// Removes the services whose job Rung does, and returns them.
fn remove_tools(services: &mut Vec<Service>, out: &mut Translation) -> Vec<Service> {
    for service in services.iter().filter(|_| services.len() > 1) {
        let (image, text) =
            (service.image_name(), service.command_line() + "\n" + &service.configuration);
        let does_more = r"(?m)^\s*(root|alias|\w+gi_pass|file_server|php_fastcgi|auth_\w+|basic_?auth|forward_auth|deny|internal|rewrite|respond|return 4\d\d|acl)\b";
        let upstreams = services.iter().filter(|it| it.port_for(service).is_some()).count();
        let result = if is("^(traefik|nginx-proxy|https-portal|certbot|acme-companion)$", image)
            || is("^(nginx|caddy|haproxy)$", image) && upstreams == 1 && !is(does_more, &text)
        {
            "replaced by the load balancer"
        } else if is(
            "^(adminer|pgadmin4|phpmyadmin|redis-commander|mongo-express|mailhog|mailpit|maildev|mailcatcher|localstack|watchtower)$",
            image,
        ) {
            for caller in services.iter().filter(|it| service.port_for(it).is_some()) {
                out.note(
                    &caller.name,
                    format!("replace the host {} with a real server", service.name),
                );
            }
            "skipped: a tool for development or administration"
        } else {
            continue;
        };
        out.services.insert(service.name.clone(), result.into());
    }
    services.extract_if(.., |it| out.services.contains_key(&it.name)).collect()
}

/// Reduces a file for development to its backing services, and the mounts of the first service.
fn keep_only_stores(services: &mut Vec<Service>, out: &mut Translation) {
    for service in services.extract_if(1.., |it| it.backing_port().is_none()) {
        out.services.insert(service.name, "skipped: the file is for development".into());
    }
    let keys = &mut services[0].keys;
    *keys = json!({ "volumes": keys["volumes"], "depends_on": keys["depends_on"] });
}
