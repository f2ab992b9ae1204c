//! Recognizes Django, Wagtail, Flask and FastAPI.

use std::collections::BTreeSet;

use rung_bundle::build::{PlanError, Source, django_settings};

use super::config::Config;
use super::shell_word;

const DEPENDENCY_FILES: [&str; 7] = [
    "requirements.txt",
    "requirements/base.txt",
    "requirements/prod.txt",
    "requirements/production.txt",
    "pyproject.toml",
    "setup.cfg",
    "setup.py",
];

/// The words in the dependency files, which include the names of the packages.
struct Packages(BTreeSet<String>);

impl Packages {
    fn read(source: &dyn Source) -> Result<Self, PlanError> {
        let mut words = BTreeSet::new();
        for path in DEPENDENCY_FILES {
            let text = source.text(path)?.unwrap_or_default().to_ascii_lowercase();
            let lines = text.lines().filter_map(|line| line.split('#').next());
            let found = lines.flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric()));
            words.extend(found.map(str::to_owned));
        }
        Ok(Self(words))
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    fn has_postgres_driver(&self) -> bool {
        ["psycopg", "psycopg2", "asyncpg", "pg8000"].iter().any(|name| self.has(name))
    }
}

pub fn detect(source: &dyn Source, domain: &str, config: &mut Config) -> Result<(), PlanError> {
    let packages = Packages::read(source)?;
    config.bucket |= packages.has("storages");
    config.postgres |= packages.has_postgres_driver();
    if let Some(root) =
        ["", "src/"].into_iter().find(|root| source.has(&format!("{root}manage.py")))
        && let Some(package) = django_package(source, root)
    {
        config.detected.push(if packages.has("wagtail") { "Wagtail" } else { "Django" });
        django_commands(source, root, &package, &packages, config);
        django_configuration(source, root, domain, &packages, config);
    } else if let Some(app) = application(source, "FastAPI(") {
        config.detected.push("FastAPI");
        serve(source, &packages, "uvicorn", &app, config);
    } else if let Some(app) = application(source, "Flask(") {
        config.detected.push("Flask");
        serve(source, &packages, "gunicorn", &app, config);
        if source.has("migrations/env.py") && packages.has("migrate") {
            config.release = Some(format!("flask --app {} db upgrade", shell_word(&app)));
        }
    } else if source.has("requirements.txt") {
        config.detected.push("Python");
    }
    if source.has("alembic.ini") {
        config.release.get_or_insert("alembic upgrade head".into());
    }
    Ok(())
}

fn serve(source: &dyn Source, packages: &Packages, server: &str, app: &str, config: &mut Config) {
    let address = match server {
        "gunicorn" => "--bind $HOST:$PORT",
        _ => "--host $HOST --port $PORT",
    };
    config.serve(format!("{server} {} {address}", shell_word(app)));
    // fastapi[standard] includes uvicorn.
    let installed = packages.has(server) || server == "uvicorn" && packages.has("standard");
    if !installed && !source.has("Procfile") {
        config.note(format!("The dependencies have no production server. Add {server}."));
    }
}

/// `module:variable` of the object that `constructor` creates, or `module:factory()`.
fn application(source: &dyn Source, constructor: &str) -> Option<String> {
    for module in ["wsgi", "app", "main", "server", "application", "app.main", "app.__init__"] {
        let text = source.text(&format!("{}.py", module.replace('.', "/"))).ok().flatten();
        let Some(text) = text.filter(|text| text.contains(constructor)) else { continue };
        let module = module.trim_end_matches(".__init__");
        let variable =
            text.lines().filter(|line| !line.starts_with([' ', '\t', '#'])).find_map(|line| {
                let (target, value) = line.split_once('=')?;
                value
                    .contains(constructor)
                    .then(|| target.split(':').next().unwrap_or(target).trim())
            });
        let factory = constructor == "Flask(" && text.contains("def create_app(");
        if let Some(object) = variable.or(factory.then_some("create_app()")) {
            return Some(format!("{module}:{object}"));
        }
    }
    None
}

/// The package with the project's `wsgi.py` or `asgi.py`.
fn django_package(source: &dyn Source, root: &str) -> Option<String> {
    let has = |name: &str, file: &str| source.has(&format!("{root}{name}/{file}"));
    let mut names = source.list(root.trim_end_matches('/')).into_iter();
    names.find(|name| has(name, "wsgi.py") || has(name, "asgi.py"))
}

fn django_commands(
    source: &dyn Source,
    root: &str,
    package: &str,
    packages: &Packages,
    config: &mut Config,
) {
    let has = |file: &str| source.has(&format!("{root}{package}/{file}"));
    if !has("wsgi.py") || has("asgi.py") && packages.has("uvicorn") && !packages.has("gunicorn") {
        serve(source, packages, "uvicorn", &format!("{package}.asgi:application"), config);
    } else {
        serve(source, packages, "gunicorn", &format!("{package}.wsgi"), config);
    }
    config.release = Some(format!("python {root}manage.py migrate --noinput"));
    config.first_run = Some(format!("python {root}manage.py createsuperuser"));
    if !root.is_empty() {
        config.set("PYTHONPATH", "src");
    }
    let mut modules = ["production", "prod"].into_iter();
    if let Some(module) = modules.find(|module| has(&format!("settings/{module}.py"))) {
        config.set("DJANGO_SETTINGS_MODULE", &format!("{package}.settings.{module}"));
    }
    if packages.has("celery") && has("celery.py") {
        config.workers.insert("celery".into(), format!("celery -A {} worker", shell_word(package)));
    }
}

fn django_configuration(
    source: &dyn Source,
    root: &str,
    domain: &str,
    packages: &Packages,
    config: &mut Config,
) {
    let is_for_development = |path: &str| {
        let name = path.rsplit('/').next().unwrap_or(path);
        name.starts_with("dev") || name.starts_with("test")
    };
    let files = django_settings(source).into_iter().filter(|(path, _)| !is_for_development(path));
    let text = files.map(|(_, text)| text).collect::<Vec<_>>().join("\n");
    let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.starts_with('#')).collect();
    let text = lines.join("\n");
    let setting = |name: &str| {
        lines.iter().rev().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix('='))
    };
    django_database(&text, packages, config);
    config.map_variables(&text);
    config.static_files = static_files(root, setting("STATIC_ROOT"), setting("STATIC_URL"));
    if config.static_files.is_none() && !packages.has("whitenoise") {
        config.note(
            "Static files need STATIC_ROOT in the settings, and a matching [static] section.",
        );
    }
    match setting("ALLOWED_HOSTS").map(literals) {
        Some(names) if names.first().is_some_and(|name| name.ends_with("ALLOWED_HOSTS")) => {
            config.set(names[0], domain);
        }
        Some(names) if names.contains(&domain) || names.contains(&"*") => {}
        _ => config.note(format!("Add {domain:?} to ALLOWED_HOSTS in the settings.")),
    }
    if setting("SECRET_KEY").is_none_or(|value| value.trim().starts_with(['"', '\''])) {
        config.note(
            "Read the key with SECRET_KEY = os.environ[\"SECRET_KEY\"] in the settings,\n\
             and pass it with `ctl deploy --env-file`.",
        );
    }
    if setting("DEBUG").is_some_and(|value| value.trim() == "True") {
        config.note("Set DEBUG = False in the settings.");
    }
    if setting("MEDIA_ROOT").is_some() {
        config.ignore.push("/media".into());
    }
    if setting("MEDIA_ROOT").is_some() && !config.bucket {
        config.note(
            "Uploads in MEDIA_ROOT are neither shared nor retained. Add [files] to rung.toml, and\n\
             either list that directory in its `dirs`, or use django-storages with the bucket.",
        );
    }
}

fn django_database(settings: &str, packages: &Packages, config: &mut Config) {
    let reads_url =
        ["DATABASE_URL", "dj_database_url", "env.db"].iter().any(|s| settings.contains(s));
    if settings.contains("backends.mysql") && !config.postgres {
        return config.note("The settings use MySQL, which Rung does not provide.");
    }
    config.postgres = true;
    if !reads_url && !settings.contains("backends.postg") {
        config.note(
            "The settings use SQLite, whose file is neither shared nor retained. Add\n\
             dj-database-url to the dependencies, import dj_database_url in the settings,\n\
             and set DATABASES = {\"default\": dj_database_url.config()}.",
        );
    }
    if !packages.has_postgres_driver() {
        config.note("The dependencies have no PostgreSQL driver. Add psycopg[binary].");
    }
}

/// `[static]` for the usual forms, such as `BASE_DIR / "static"` and `"static/"`.
fn static_files(
    root: &str,
    directory: Option<&str>,
    url: Option<&str>,
) -> Option<(String, String)> {
    let directory =
        directory.filter(|value| value.contains("BASE_DIR") && !value.contains("env"))?;
    let url = url.filter(|value| value.trim().starts_with(['"', '\'']))?;
    let path = |value: &str| {
        let path = literals(value).join("/").trim_matches('/').to_owned();
        let is_name = |part: &str| {
            let plain = part.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
            plain && !part.is_empty()
        };
        path.split('/').all(is_name).then_some(path)
    };
    Some((format!("{root}{}", path(directory)?), format!("/{}", path(url)?)))
}

fn literals(code: &str) -> Vec<&str> {
    code.split(['"', '\'']).skip(1).step_by(2).collect()
}
