//! Django. Settings are a program, so a generated module imports and overrides them.

use super::config::Config;
use super::project::{PYTHON, Pattern, Project, contains, find, is_plain, join, split};
use super::static_files::StaticFiles;
use super::{python, storage, to_name};

pub struct Site<'a> {
    /// The directory of `manage.py`.
    root: &'a str,
    /// The directory of `wsgi.py` or `asgi.py`, or else of the settings.
    package: &'a str,
}

impl<'a> Site<'a> {
    pub fn find(project: &'a Project) -> Option<Self> {
        let root = split(project.paths(r"^(\w[\w.-]*/)?manage\.py$").first()?).0;
        let mut entries = project.paths(r"(^|/)\w+/[wa]sgi\.py$");
        if project.text(&join(root, "manage.py")).contains("django") {
            entries.extend(project.paths(r"(^|/)\w+/settings\.py$"));
        }
        let mut packages = entries.into_iter().map(|path| split(path).0);
        Some(Self { root, package: packages.find(|package| split(package).0 == root)? })
    }

    pub fn configure(&self, project: &Project, config: &mut Config) {
        config.detected.push(if config.uses("wagtail") { "Wagtail" } else { "Django" });
        config.has_framework_storage = true;
        let (name, manage) = (split(self.package).1, join(self.root, "manage.py"));
        let has = |file: &str| project.has(&join(self.package, file));
        let prefers_asgi = config.uses("uvicorn") && !config.uses("gunicorn");
        if has("asgi.py") && config.uses("daphne") {
            config.serve(format!("daphne --bind $HOST --port $PORT {name}.asgi:application"));
        } else if !has("wsgi.py") && !has("asgi.py") {
            python::serve(false, self.root, "django.core.wsgi:get_wsgi_application()", config);
        } else if !has("wsgi.py") || has("asgi.py") && prefers_asgi {
            python::serve(true, self.root, &format!("{name}.asgi:application"), config);
        } else {
            python::serve(false, self.root, &format!("{name}.wsgi"), config);
        }
        if config.uses("celery") && has("celery.py") {
            config.workers.insert("celery".into(), format!("celery -A {name} worker"));
        }
        let daemons = project.texts(r"^(docker/)?(uwsgi\.ini|supervisord[\w-]*\.conf)$");
        for command in Pattern::new(r"^(?:attach-daemon|command) *=.*manage\.py ([a-z][\w -]*)$")
            .all(&daemons)
            .filter(|it| !it.starts_with("runserver"))
        {
            let name = to_name(command.split(' ').next().unwrap_or(command));
            config.workers.insert(name, format!("python {manage} {command}"));
        }
        if !self.root.is_empty() {
            config.set("PYTHONPATH", self.root);
        }
        config.set("DJANGO_SETTINGS_MODULE", "rung_settings");
        config.set("ALLOWED_HOSTS", &format!("{0},www.{0}", config.domain));
        config.generate("SECRET_KEY", 64);

        let files = project.code(PYTHON).into_iter().filter(|it| it.0.contains("settings"));
        let settings = files.map(|(_, text)| text).collect::<Vec<_>>().join("\n");
        let mut text = include_str!("templates/settings.py.in")
            .replace("@MODULE@", &self.settings_module(project))
            .replace("@TOP@", if self.root.is_empty() { "." } else { ".." });
        text += &self.static_files(project, &settings, config);
        text += &database(project, &settings, config);
        text += &self.uploads(project, &settings, config);
        if settings.contains("DATABASES") || config.postgres {
            let generated = config.files.get("requirements.txt").cloned();
            let requirements = generated.unwrap_or_else(|| project.text("requirements.txt"));
            // Before version 1.9, `migrate` creates the tables of such apps without an option.
            let is_automatic = contains(r"(?i)^django==1\.[78]\b", &requirements);
            let unmigrated = if is_automatic { Vec::new() } else { unmigrated_apps(project) };
            if !unmigrated.is_empty() {
                text +=
                    "\n# These apps have no migrations, so `migrate` only creates their tables.\n";
                text += &format!("MIGRATION_MODULES = dict.fromkeys({unmigrated:?})\n");
                config.note(
                    "Some models have no migrations. Commit them, and remove MIGRATION_MODULES.",
                );
            }
            let sync = if unmigrated.is_empty() { "" } else { " --run-syncdb" };
            let migrate = format!("python {manage} migrate --noinput");
            let mut commands = Vec::from_iter(self.copy_database(project, config));
            // PostgreSQL rejects a foreign key to a table that a later migration creates.
            if config.postgres && !sync.is_empty() {
                // Other apps may depend on a custom user model, which in turn depends on `auth`.
                let app = if settings.contains("AUTH_USER_MODEL") { " auth" } else { "" };
                commands.push(migrate.clone() + app);
            }
            commands.push(migrate + sync);
            config.release = Some(commands.join(" && "));
            config.first_run = Some(format!("python {manage} createsuperuser"));
        }
        let path = join(self.root, "rung_settings.py");
        config.note(format!(
            "Review {path}. It sets DEBUG, ALLOWED_HOSTS, the storage, and a SECRET_KEY if none is passed."
        ));
        config.files.insert(path, text);
    }

    /// A database that is part of the source holds the site's content.
    fn copy_database(&self, project: &Project, config: &mut Config) -> Option<String> {
        let file = join(self.root, "db.sqlite3");
        let directory = config.volume.first().filter(|_| project.is_committed(&file))?;
        let stored = join(directory, "db.sqlite3");
        config.ignore.push(format!("!/{file}"));
        config.note(format!(
            "{file} becomes the initial database. Change the passwords of its users."
        ));
        Some(format!("[ -s {stored} ] || cp {file} {stored}"))
    }

    /// The module that the server's entry point selects, or else `manage.py`. Only a module for
    /// development or a base module is replaced with its production variant.
    fn settings_module(&self, project: &Project) -> String {
        let entries =
            [(self.package, "wsgi.py"), (self.package, "asgi.py"), (self.root, "manage.py")];
        let code = entries.map(|(directory, name)| project.text(&join(directory, name))).concat();
        let default = format!("{}.settings", split(self.package).1);
        let named = find(r"DJANGO_SETTINGS_MODULE`[\s,\]=]+`([\w.]+)`", &code).unwrap_or(&default);
        if !contains(r"\b(settings|base|common|dev\w*|local|test\w*)$", named) {
            return named.to_owned();
        }
        let path = named.replace('.', "/");
        let parents =
            [path.as_str(), split(&path).0].into_iter().filter(|it| it.contains("settings"));
        let mut variants = parents.flat_map(|it| ["production", "prod"].map(|name| join(it, name)));
        let variant = variants.find(|it| project.has(&join(self.root, &format!("{it}.py"))));
        variant.as_ref().unwrap_or(&path).replace('/', ".")
    }

    fn static_files(&self, project: &Project, settings: &str, config: &mut Config) -> String {
        if !settings.contains("contrib.staticfiles") {
            return String::new();
        }
        // A directory in the source may be an input of `collectstatic`, or its outdated output.
        let is_usable = |it: &String| {
            !project.has(it)
                || !(settings.contains("STATICFILES_DIRS") || project.has(&join(it, "admin")))
        };
        let own = self.directory("STATIC_ROOT", settings).filter(is_usable);
        let dir = own.unwrap_or_else(|| "collected-static".into());
        let url = find(r"^STATIC_URL *=.*[`}]/?(\w[\w/-]*?)/?`", settings).unwrap_or("static");
        config.static_files = Some(StaticFiles::assets(&dir, &format!("/{url}")));
        let mut text = include_str!("templates/settings_static.py.in").replace("@STATIC@", &dir);
        if !config.uses("wagtail")
            && contains("Manifest|_heroku", settings)
            && contains("^DEBUG *=.*True", settings)
        {
            text += include_str!("templates/settings_storage.py.in");
            let storage = include_str!("templates/storage.py.in");
            config.files.insert(join(self.root, "rung_storage.py"), storage.into());
        }
        text
    }

    fn uploads(&self, project: &Project, settings: &str, config: &mut Config) -> String {
        let has_uploads = settings.contains("MEDIA_ROOT")
            || project.mentions(PYTHON, r"models\.(Image|File)Field");
        // Under a condition, the storage usually depends on credentials that may be absent.
        let remote = r"^(DEFAULT_FILE_STORAGE|STORAGES)\b(.*\n[ \t])*.*storages\.backends";
        if !has_uploads || config.uses("storages") && contains(remote, settings) {
            return String::new();
        }
        let own = self.directory("MEDIA_ROOT", settings).filter(|it| project.is_data_directory(it));
        let dir = own.unwrap_or_else(|| "uploads".into());
        let text = format!("\nMEDIA_ROOT = _os.path.join(_top, \"{dir}\")\n");
        // Wagtail checks permissions for documents, which are in the same directory.
        if config.uses("wagtail") {
            config
                .note(format!("To serve images, set up django-storages, or publish {dir}/images."));
        } else if project.mentions(&["urls.py"], r"static\(\s*(\w+\.)?MEDIA_URL") {
            config.note(format!(
                "`static(MEDIA_URL)` in urls.py needs DEBUG, so uploads stay private.\n\
                 If everything in {dir} is public, add a route to django.views.static.serve."
            ));
        }
        config.uploads.insert(dir);
        text
    }

    /// The value of a setting such as `BASE_DIR / "media"`.
    fn directory(&self, name: &str, settings: &str) -> Option<String> {
        let alias = find(&format!(r"^{name} *= *(\w{{1,40}})\s*$"), settings);
        let name = alias.unwrap_or(name);
        let value = find(&format!(r"^{name} *=(?:.*BASE_DIR(.*)| *(`[\w.].*))"), settings)?;
        let names: Vec<_> = Pattern::new(r"`([\w./-]+)`").all(value).collect();
        Some(join(self.root, &names.join("/"))).filter(|it| !names.is_empty() && is_plain(it))
    }
}

fn unmigrated_apps<'a>(project: &'a Project) -> Vec<&'a str> {
    let migrations = project.paths(r"migrations/(\w+/)?[^_].*\.py$");
    let models =
        project.search(&["/models.py"], r"(?s)^class \w+\((?:models\.Model|Abstract\w*User)\b.*");
    let labels = models.into_iter().map(|(path, _)| split(split(path).0).1);
    let is_migrated =
        |label: &str| migrations.iter().any(|it| it.split('/').any(|name| name == label));
    labels.filter(|label| is_plain(label) && !is_migrated(label)).collect()
}

fn database(project: &Project, settings: &str, config: &mut Config) -> String {
    let has_sqlite = settings.contains("sqlite");
    if !config.postgres
        && !has_sqlite
        && contains(r"backends\.postg|DATABASE_URL|dj_database_url", settings)
    {
        config.note("The dependencies have no PostgreSQL driver. Add psycopg[binary].");
        config.postgres = true;
    }
    if config.postgres {
        if let Some(switch) = find(r"env[\w.]*\(`(DB\w*)`\) *== *`postgres`", settings) {
            config.set(switch, "postgres");
        }
        include_str!("templates/settings_postgres.py.in").to_owned()
    } else if has_sqlite {
        let directory = storage::data_directory(project);
        config.volume.insert(directory.into());
        include_str!("templates/settings_sqlite.py.in").replace("@DATA@", directory)
    } else {
        String::new()
    }
}

/// For a project that declares no version: up to the last one that has the APIs of its template.
pub fn version_range(project: &Project) -> &'static str {
    let paths = project.paths(r"settings[\w/]*\.py$").into_iter().take(8);
    // With their comments.
    let settings: String = paths.filter_map(|it| project.source.text(it).ok().flatten()).collect();
    let named = r"(?:using Django |djangoproject\.com/en/)(\d+)\.";
    match find(named, &settings) {
        Some("1") if project.mentions(PYTHON, r"\bpatterns\(|^TEMPLATE_DEBUG") => "==1.8.19",
        Some("1") => "==1.11.29",
        Some("2") => "<3",
        Some("3") => "<4",
        Some("4") => "<5",
        _ => "",
    }
}
