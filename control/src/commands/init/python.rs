//! Recognizes Python apps and their dependencies.

use std::collections::BTreeSet;

use rung_bundle::build::{EXTRA_REQUIREMENTS, PlanError};
use serde_json::Value;

use super::config::Config;
use super::project::{PYTHON, Pattern, Project, contains, find, is_plain, join, split};
use super::{constraints, django, shell_word};

const REQUIREMENTS: &str =
    r"^(requirements([-_/](base|common|prod|production))?\.txt|setup\.(py|cfg))$";

const MAX_README_PACKAGES: usize = 50;

const LOCAL_POSTGRES: &str = r"`postgres[\w+]*://(\S*@)?(/|localhost|127\.0\.0\.1)";

/// Well-known imports, as `MODULE` or `MODULE=PACKAGE`. Other names are never guessed, because
/// anybody can publish a package under them.
const IMPORTS: &str = "aiohttp bcrypt bleach bottle bs4=beautifulsoup4 ckeditor=django-ckeditor \
    corsheaders=django-cors-headers crispy_bootstrap4 crispy_bootstrap5 cs50 dash \
    crispy_forms=django-crispy-forms dateutil=python-dateutil decouple=python-decouple \
    dj_database_url django django_extensions django_filters=django-filter dotenv=python-dotenv \
    environ=django-environ fastapi=fastapi[standard] flask flask_admin flask_bcrypt \
    flask_bootstrap flask_ckeditor flask_cors flask_jwt_extended flask_login flask_mail \
    flask_marshmallow flask_migrate flask_moment flask_restful flask_session flask_socketio \
    flask_sqlalchemy flask_wtf httpx jinja2 jwt=pyjwt markdown matplotlib numpy pandas passlib \
    PIL=pillow plotly psycopg2=psycopg2-binary pydantic pymongo pymysql pytz qrcode redis requests \
    rest_framework=djangorestframework sqlalchemy sqlmodel streamlit taggit=django-taggit tornado \
    whitenoise widget_tweaks=django-widget-tweaks wtforms=wtforms[email] yaml=pyyaml \
    allauth=django-allauth[socialaccount] autoslug=django-autoslug bootstrap4=django-bootstrap4 \
    ckeditor_uploader=django-ckeditor crispy_tailwind cryptography django_bootstrap5 django_cleanup \
    debug_toolbar=django-debug-toolbar django_ckeditor_5 django_htmx django_summernote drf_yasg \
    flask_babel flask_caching flask_flatpages flask_limiter itsdangerous jazzmin=django-jazzmin \
    jose=python-jose markdown2 mptt=django-mptt openpyxl peewee pydantic_settings reportlab \
    rest_framework_simplejwt=djangorestframework-simplejwt slugify=python-slugify \
    tinymce=django-tinymce aiofiles aiosqlite apscheduler bootstrap3=django-bootstrap3 celery \
    bootstrap5=django-bootstrap-v5 channels daphne django_browser_reload django_countries \
    django_heroku djoser docx=python-docx drf_spectacular email_validator faker flask_gravatar \
    flask_injector flask_pagedown flask_paginate flask_restx flask_script fpdf=fpdf2 joblib \
    import_export=django-import-export marshmallow multipart=python-multipart pygments pyotp \
    phonenumber_field=django-phonenumber-field[phonenumberslite] pypdf PyPDF2=pypdf2 scipy seaborn \
    shortuuid sklearn=scikit-learn sorl=sorl-thumbnail tailwind=django-tailwind unidecode \
    validators wtforms_sqlalchemy xhtml2pdf xlsxwriter xlwt loguru rich flask_debugtoolbar \
    sse_starlette jinja2_fragments bootstrapform=django-bootstrap-form braces=django-braces \
    django_select2 django_tables2 guardian=django-guardian imagekit=django-imagekit \
    mathfilters=django-mathfilters model_utils=django-model-utils rest_framework_jwt=drf-jwt \
    rolepermissions=django-role-permissions simple_history=django-simple-history \
    social_django=social-auth-app-django folium geocoder geopy \
    admin_interface=django-admin-interface colorfield=django-colorfield axes=django-axes \
    barcode=python-barcode bootstrap_datepicker_plus=django-bootstrap-datepicker-plus \
    compressor=django-compressor dj_rest_auth django_celery_beat django_celery_results \
    django_crontab django_recaptcha easy_thumbnails embed_video=django-embed-video \
    grappelli=django-grappelli hitcount=django-hitcount knox=django-rest-knox lxml \
    modeltranslation=django-modeltranslation oauth2_provider=django-oauth-toolkit six \
    storages=django-storages unfold=django-unfold xlrd";

/// Modules that a framework imports only for code that matches the pattern.
const IMPLIED: [(&str, &str); 6] = [
    ("PIL", r"models\.ImageField"),
    ("aiosqlite", r"sqlite\+aiosqlite"),
    ("email_validator", r"\bEmailStr\b|^from wtforms.*\bEmail\b"),
    ("itsdangerous", r"starlette\.middleware\.sessions"),
    ("jinja2", r"\bJinja2Templates\("),
    ("multipart", r"^from fastapi.*(Form|UploadFile)\b"),
];

pub fn detect(project: &Project, config: &mut Config) -> Result<(), PlanError> {
    let (site, app) = (django::Site::find(project), Application::find(project));
    let nested = join(app.as_ref().map_or("", |it| it.directory), "requirements.txt");
    let declared = match declared_packages(project)? {
        Some(declared) if site.is_some() || app.is_some() => {
            add_undeclared(project, declared, config)
        }
        Some(declared) => declared,
        None if app.is_some()
            && project.has(&nested)
            && reads_parent(project, split(&nested).0) =>
        {
            config.files.insert("requirements.txt".into(), format!("-r {nested}\n"));
            add_undeclared(project, project.text(&nested), config)
        }
        // The app is in a subdirectory, with its own dependencies.
        None if !project
            .paths(r"^[^/]+/(requirements\.txt|Pipfile|pyproject\.toml)$")
            .is_empty()
            && project.paths(r"^[^/]+\.py$").is_empty() =>
        {
            return Ok(());
        }
        None if site.is_some() || app.is_some() => write_requirements(project, config),
        None => String::new(),
    };
    let declared = declared.to_ascii_lowercase();
    config.packages.extend(Pattern::new("[a-z][a-z0-9]+").all(&declared).map(str::to_owned));
    config.postgres |= config.uses("psycopg psycopg2 asyncpg pg8000");
    if let Some(site) = site {
        site.configure(project, config);
    } else if let Some(app) = app {
        app.configure(project, config);
    } else if !declared.is_empty() {
        config.detected.push("Python");
        script(project, config);
    }
    if config.web.is_some() {
        config.language = PYTHON;
        constraints::write(project, &declared, config);
    }
    if project.has("alembic.ini") {
        config.release.get_or_insert("alembic upgrade head".into());
    }
    if config.postgres && config.uses("sqlalchemy sqlmodel") {
        config.database_scheme = Some(sqlalchemy_scheme(project, config));
    }
    Ok(())
}

/// The text that declares the production dependencies, without development and optional groups.
fn declared_packages(project: &Project) -> Result<Option<String>, PlanError> {
    let pyproject = project.source.toml("pyproject.toml")?.unwrap_or_default();
    let pipfile = project.source.toml("Pipfile")?.unwrap_or_default();
    let tables = [
        &pyproject["project"]["dependencies"],
        &pyproject["tool"]["poetry"]["dependencies"],
        &pipfile["packages"],
    ];
    let mut text = project.texts(REQUIREMENTS);
    text.extend(tables.into_iter().filter(|table| !table.is_null()).map(Value::to_string));
    let lines: Vec<_> = text.lines().filter_map(|line| line.split(" #").next()).collect();
    Ok((!text.is_empty()).then(|| lines.join("\n")))
}

/// The requirements for the well-known imports that `declared` lacks.
fn undeclared(project: &Project, declared: &str) -> String {
    // An indented import may be optional.
    let import = if declared.is_empty() {
        r"^[ \t]*(?:from|import) +(\w+)"
    } else {
        r"^(?:from|import) +(\w+)"
    };
    // Entries of Django's INSTALLED_APPS and MIDDLEWARE.
    let mut found = project.search(PYTHON, r"^[ \t]*`(\w+)[\w.]*`,?[ \t]*(?:#.*)?$");
    found.retain(|(path, _)| path.contains("settings"));
    found.extend(project.search(PYTHON, import));
    found.retain(|(path, _)| {
        declared.is_empty() || !contains(r"(dev\w*|local)\.py$|^(docs|scripts)/", path)
    });
    let mut modules: BTreeSet<_> = found.into_iter().map(|(_, module)| module).collect();
    modules.extend(IMPLIED.into_iter().filter(|it| project.mentions(PYTHON, it.1)).map(|it| it.0));
    let has_only_postgres = project
        .mentions(PYTHON, r"backends\.postgres|`postgres(ql)?(\+psycopg2)?://")
        && !project.mentions(PYTHON, "sqlite");
    modules.extend(has_only_postgres.then_some("psycopg2"));
    let declared = declared.to_ascii_lowercase().replace('_', "-");
    let names: BTreeSet<_> = Pattern::new("[a-z][a-z0-9-]+").all(&declared).collect();
    let mut text = String::new();
    for entry in IMPORTS.split(' ') {
        let (module, package) = entry.split_once('=').unwrap_or((entry, entry));
        let package = package.replace('_', "-");
        // Several packages provide each of these modules.
        let shared = find("bootstrap$|decouple|dotenv|^jwt|psycopg|slugify|^django$", module);
        let is_declared = package.split('[').next().is_some_and(|it| names.contains(it))
            || names.contains(module)
            || module == "rest_framework_jwt" && declared.contains("-jwt")
            || shared.is_some_and(|it| declared.contains(it));
        // Flask-Session stores its data in a directory with its own name.
        let is_own = project.has(module) && module != "flask_session";
        if !modules.contains(module) || is_declared || is_own {
            continue;
        }
        text += &match module {
            "django" => format!("django{}\n", django::version_range(project)),
            // Version 2 moved the templates into separate packages.
            "crispy_forms" if !project.mentions(PYTHON, "`crispy_(boot|tail)") => {
                format!("{package}<2\n")
            }
            "flask_bootstrap" if project.mentions(PYTHON, r"Bootstrap[45]\(") => {
                "bootstrap-flask\n".to_owned()
            }
            _ => format!("{package}\n"),
        };
        // The build skips the line if another package has installed the module.
        if !declared.is_empty() {
            text.insert_str(text.len() - 1, &format!(" # provides {module}"));
        }
    }
    // The project may declare a package, but only for development.
    let groups = project.texts(r"^(pyproject\.toml|Pipfile|requirements[-_/]dev\w*\.txt)$");
    for name in Pattern::new(r"^[ \t]*`?([a-z][\w-]+)(?: = `[*^]|[=>]=\d)").all(&groups) {
        let module = name.replace('-', "_");
        let is_known = IMPORTS.split([' ', '=']).any(|it| it == module);
        let is_declared = names.contains(name.replace('_', "-").as_str());
        if modules.contains(module.as_str()) && !is_known && !is_declared && name != "pytest" {
            text += &format!("{name}\n");
        }
    }
    // A project without requirements may name its packages in its instructions.
    let readme = project.texts(r"(?i)^readme(\.\w+)?$").to_ascii_lowercase();
    let commands = Pattern::new(r"\bpip(?:3|env)? install((?: +[a-z][\w-]*(?:==[\d.]+)?)+)");
    for package in commands.all(&readme).flat_map(str::split_whitespace).take(MAX_README_PACKAGES) {
        let name = package.split('=').next().unwrap_or(package).replace(['-', '_'], "");
        let is_provided = |module: &&str| {
            matches!(name.strip_suffix(&module.replace('_', "")), Some("" | "django" | "python"))
                && !IMPORTS.split([' ', '=']).any(|it| it == *module)
                && !project.has(module)
                && !project.has(&format!("{module}.py"))
        };
        if declared.is_empty() && modules.iter().any(is_provided) {
            text += &format!("{package}\n");
        }
    }
    text
}

fn add_undeclared(project: &Project, declared: String, config: &mut Config) -> String {
    let text = undeclared(project, &declared);
    if !text.is_empty() {
        config.note(format!(
            "The app imports packages that it does not declare. {EXTRA_REQUIREMENTS} adds them."
        ));
        config.files.insert(EXTRA_REQUIREMENTS.into(), text.clone());
    }
    format!("{declared}\n{text}")
}

fn write_requirements(project: &Project, config: &mut Config) -> String {
    if let Some(path) = project.paths(r"(?i)^req[a-z]*\.txt$").first() {
        config.note(format!("The build reads requirements.txt, so {path} was copied there."));
        config.files.insert("requirements.txt".into(), project.text(path));
        return add_undeclared(project, project.text(path), config);
    }
    let text = undeclared(project, "");
    config.note(
        "The app declared no dependencies, so requirements.txt lists the well-known packages\n\
         that it imports. Add any others, and pin the versions.",
    );
    config.files.insert("requirements.txt".into(), text.clone());
    text
}

/// SQLAlchemy rejects `postgres://`, and its default driver depends on its version. The drivers
/// themselves reject a scheme that names one.
fn sqlalchemy_scheme(project: &Project, config: &Config) -> &'static str {
    let connects = project.mentions(PYTHON, r"(psycopg2?|asyncpg)\.connect\(|dj_database_url");
    if project.mentions(PYTHON, "`ql://") {
        // The app completes the scheme itself.
        "postgres"
    } else if connects || !project.mentions(PYTHON, "sqlalchemy|sqlmodel") {
        "postgresql"
    } else if config.uses("asyncpg") && project.mentions(PYTHON, "create_async_engine") {
        "postgresql+asyncpg"
    } else if config.uses("psycopg2") {
        "postgresql+psycopg2"
    } else if config.uses("pg8000") {
        "postgresql+pg8000"
    } else {
        "postgresql+psycopg"
    }
}

/// Serves `module:object` from a directory. The build installs a missing server.
pub fn serve(is_asgi: bool, directory: &str, app: &str, config: &mut Config) {
    let app = shell_word(app);
    let command = match is_asgi {
        true => format!("uvicorn {app} --host $HOST --port $PORT"),
        false if !config.uses("socketio sock") => format!("gunicorn {app} --bind $HOST:$PORT"),
        false if config.uses("eventlet") => {
            format!("gunicorn {app} --bind $HOST:$PORT -k eventlet")
        }
        false => format!("gunicorn {app} --bind $HOST:$PORT --threads 100"),
    };
    config.serve(in_directory(directory, &command));
    config.working_directory = directory.to_owned();
}

fn in_directory(directory: &str, command: &str) -> String {
    match directory {
        "" => command.to_owned(),
        _ => format!("cd {} && exec {command}", shell_word(directory)),
    }
}

/// A WSGI or ASGI application.
struct Application<'a> {
    framework: &'static str,
    /// The directory from which `module` is imported.
    directory: &'a str,
    module: String,
    /// A variable, or the call of a factory.
    object: String,
}

impl<'a> Application<'a> {
    fn find(project: &'a Project) -> Option<Self> {
        let mut frameworks = ["FastAPI", "Flask", "Starlette", "Quart", "Bottle"].into_iter();
        let framework = frameworks.find(|it| project.mentions(PYTHON, &format!(r"\b{it}\(")))?;
        let call = format!(r"(?:\w+\.)?(?:{framework}|(?:create|make|init|get)_app\w*)\(");
        let assigned = format!(r"^(\w+)(?: *: *\w+)? *= *{call}");
        let mut found = project.search(PYTHON, &assigned);
        // An entry point may register routes on an application that it imports.
        let names = Pattern::new(r"(^|/)([wa]sgi|run|main|app|application|server)\.py$");
        let procfile = project.text("Procfile");
        let started = find(r"^web:.*corn (?:.* )?`?([a-zA-Z][\w.-]*):[a-z]", &procfile);
        let started = started.unwrap_or_default().replace('.', "/") + ".py";
        let imported = project.search(PYTHON, r"^from [\w.]+ import (?:\w+, *)*(app)(?:,|[ \t]*$)");
        found
            .extend(imported.into_iter().filter(|(path, _)| names.is_in(path) || *path == started));
        if framework == "Flask" {
            found.extend(project.search(PYTHON, r"^def (create_app\()"));
        }
        found.retain(|(path, _)| is_plain(path) && path.matches('/').count() <= 2);
        let (path, object) = found.into_iter().min_by_key(|(path, object)| {
            (*path != started, path.matches('/').count(), !names.is_in(path), object.ends_with('('))
        })?;
        let directory = import_root(project, path);
        let module = path[directory.len()..].trim_start_matches('/').trim_end_matches(".py");
        let module = module.trim_end_matches("/__init__").replace('/', ".");
        Some(Self { framework, directory, module, object: object.replace('(', "()") })
    }

    fn configure(&self, project: &'a Project, config: &mut Config) {
        let Self { framework, directory, module, object } = self;
        config.detected.push(framework);
        let mut app = format!("{module}:{object}");
        if *framework == "Flask" {
            config.set("FLASK_APP", &app);
            let migrates = project.has(&join(directory, "migrations/versions"));
            let factories = project.search(PYTHON, r"(?s)\bFlask\(.*");
            let at_import = |code: &str| {
                code.split("__main__").next().is_some_and(|it| {
                    contains(r"app_context\(\):\s+(.*import.*\s+)*db\.create_all\(", it)
                })
            };
            if migrates && factories.iter().any(|it| at_import(it.1)) {
                config.note("The app calls create_all(), which conflicts with its migrations. Remove that call,\nand set [release] command to `flask db upgrade`.");
            } else if migrates && config.uses("migrate") {
                config.release = Some(in_directory(directory, "flask db upgrade"));
            }
            let command = project.search(PYTHON, r"command\(`(init[-_]?db)`").pop();
            config.first_run =
                command.filter(|_| directory.is_empty()).map(|(_, name)| format!("flask {name}"));
            let script = project.paths(r"^((init|create|setup)_?(db|database|tables?)|(db|database)_(init|create|setup))\.py$").pop();
            config.first_run = config.first_run.take().or(script.map(|it| format!("python {it}")));
            let code = project.text(&join(directory, &(module.replace('.', "/") + ".py")));
            let setup = r"(?s)^if __name__.*\b(create|init|setup|load|seed|ensure|register|\w+_(db|tables?))\w*\(.*\bapp\w*\.run\(";
            let runs_main = contains(setup, &code) || contains(r"^app\w*\.run\(", &code);
            let creates_tables = !migrates && project.mentions(PYTHON, r"\bSQLAlchemy\(");
            let is_local = config.postgres
                && project.mentions(PYTHON, r"\bSQLAlchemy\(")
                && project.mentions(PYTHON, LOCAL_POSTGRES);
            if runs_main || creates_tables || is_local {
                let mut text = match runs_main {
                    true => include_str!("templates/wsgi_main.py.in").to_owned(),
                    false => include_str!("templates/wsgi_import.py.in").to_owned(),
                };
                if is_local {
                    let after_docstring = text.find('\n').map_or(0, |end| end + 1);
                    text.insert_str(after_docstring, include_str!("templates/wsgi_database.py.in"));
                    config.set("FLASK_APP", "rung_wsgi:app");
                }
                text.extend(creates_tables.then_some(include_str!("templates/wsgi_tables.py.in")));
                let text = text.replace("@MODULE@", module).replace("@OBJECT@", object);
                config.files.insert(join(directory, "rung_wsgi.py"), text);
                app = "rung_wsgi:app".into();
            }
        }
        let is_asgi = !matches!(*framework, "Flask" | "Bottle");
        let working = self.working_directory(project).filter(|_| is_asgi).unwrap_or(directory);
        if working != *directory {
            let up = "../".repeat(working.split_terminator('/').count());
            config.set("PYTHONPATH", &format!("{up}{directory}"));
        }
        serve(is_asgi, working, &app, config);
    }

    /// Starlette resolves the directories of templates and assets against the working directory.
    fn working_directory(&self, project: &'a Project) -> Option<&'a str> {
        let named = r"(?:Jinja2Templates|StaticFiles)\(\s*(?:directory *= *)?`([\w./-]+)`";
        let (file, path) = *project.search(PYTHON, named).first()?;
        [self.directory, "", split(file).0].into_iter().find(|it| project.has(&join(it, path)))
    }
}

/// The directory from which the imports of a file resolve.
fn import_root<'a>(project: &Project, path: &'a str) -> &'a str {
    let (code, parent) = (project.text(path), split(path).0);
    let imports: Vec<_> = Pattern::new(r"^[ \t]*(?:from|import) +(\w+)").all(&code).collect();
    let resolves = |directory: &&str| {
        let mut paths = imports.iter().map(|name| join(directory, name));
        paths.any(|path| project.has(&path) || project.has(&(path + ".py")))
    };
    let is_script = !contains(r"^[ \t]*from \.", &code) && !path.ends_with("__init__.py");
    let runs_there = project.has(&join(parent, "requirements.txt"))
        || contains(r"\b(open|load|read_\w+)\(\s*`\.\./", &code);
    let default =
        if is_script && runs_there && reads_parent(project, parent) { parent } else { "" };
    ["", split(parent).0, parent].into_iter().find(resolves).unwrap_or(default)
}

/// Whether the code in a subdirectory names files beside it, such as `../models/a.pkl`.
fn reads_parent(project: &Project, directory: &str) -> bool {
    let named = project.search(PYTHON, r"`\.\.(?:/|`, *`)(\w[\w.-]*)");
    let exists = |name| project.has(&join(split(directory).0, name));
    !directory.is_empty() && named.iter().any(|it| split(it.0).0 == directory && exists(it.1))
}

/// A program that starts its own server.
fn script(project: &Project, config: &mut Config) {
    if let Some((path, _)) = project.search(PYTHON, "^import streamlit").first() {
        let options = "--server.address $HOST --server.port $PORT --server.headless true";
        return config.serve(format!("streamlit run {} {options}", shell_word(path)));
    }
    let starts = r"\b(run_app|run_server|serve_forever|app\w*\.(listen|run))\(|\brun\(host";
    if let Some((path, _)) = project.search(PYTHON, starts).first() {
        config.serve(format!("python {}", shell_word(path)));
        config.listen_as_in(&project.text(path));
    }
}
