//! Gives production values to the variables that an app reads.

use super::config::Config;
use super::project::{PYTHON, Pattern, Project, contains, find};

const MAX_REQUIRED: usize = 64;
/// Rung sets these.
const RESERVED: &str = "^(HOST|PORT|PATH|HOME|REDIS_URL)$|^RUNG_";

/// Suffixes of the variables that apps use in place of a URL, with the URL's parts.
const URL_PARTS: [(&str, &str); 10] = [
    ("HOST", "host"),
    ("SERVER", "host"),
    ("PORT", "port"),
    ("NAME", "name"),
    ("DATABASE", "name"),
    ("DB", "name"),
    ("USER", "user"),
    ("USERNAME", "user"),
    ("PASS", "password"),
    ("PASSWORD", "password"),
];

pub fn apply(project: &Project, config: &mut Config) {
    let mut names = project.variables(config.language);
    names.append(&mut config.variables);
    let fields = if config.language == PYTHON { required_fields(project) } else { Vec::new() };
    names.extend(fields.iter().cloned());
    // Keys that only the app itself must know, as opposed to those of another service.
    let signing_key = Pattern::new(
        r"^(SECRET(_KEY)?|(APP|CSRF|DJANGO|FLASK|JWT|SESSION|COOKIE|NEXTAUTH|AUTH)_SECRET(_KEY)?)$",
    );
    let database_url = Pattern::new(
        r"^((SQLALCHEMY_)?(DATABASE|DB|POSTGRES|PG)_(PUBLIC_)?UR[IL]|(DB_)?CONNECTION_STRING)$",
    );
    let assigned = r"(?:\.secret_key|\[`SECRET_KEY`\]|^ *SECRET_KEY) *= *[\w.]+[(\[]`([A-Z_]+)`";
    let assigned = project.search(config.language, assigned);
    let credential = Pattern::new("(KEY|SECRET|TOKEN|PASSWORD|URI|_USER|_USERNAME)$");
    let domain = config.domain.clone();
    let scheme = config.database_scheme.map(|scheme| ("scheme", scheme));
    if scheme.is_some() {
        config.refer("DATABASE_URL", "DATABASE_URL", scheme);
    }
    let url_variable = super::storage::url_variable(project);
    let mut unset = Vec::new();
    for name in &names {
        let part = |prefixes: &[&str]| {
            let suffix = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix))?;
            URL_PARTS.iter().find(|it| it.0 == suffix).map(|it| ("part", it.1))
        };
        let (database, redis) =
            (part(&["DB_", "DATABASE_", "POSTGRES_", "POSTGRE_", "PG_", "PG"]), part(&["REDIS_"]));
        match name.as_str() {
            _ if config.has_variable(name) => {}
            _ if signing_key.is_in(name) || assigned.iter().any(|it| it.1 == name.as_str()) => {
                config.generate(name, 64)
            }
            _ if config.postgres && database.is_some() => {
                config.refer(name, "DATABASE_URL", database)
            }
            _ if config.redis && redis.is_some() && name != "REDIS_DB" => {
                config.refer(name, "REDIS_URL", redis)
            }
            _ if config.postgres && name.ends_with("DIALECT") => config.set(name, "postgres"),
            "DATABASE_URL" => {}
            _ if config.postgres
                && (database_url.is_in(name) || url_variable == Some(name.as_str())) =>
            {
                config.refer(name, "DATABASE_URL", scheme);
            }
            "CELERY_BROKER_URL" | "BROKER_URL" | "AMQP_URL" if !config.workers.is_empty() => {
                config.refer(name, "QUEUE_URL", None);
            }
            "DEBUG" | "DJANGO_DEBUG" if config.language == PYTHON => {
                config.set(name, false_value(project, name));
            }
            "ALLOWED_HOSTS" | "DJANGO_ALLOWED_HOSTS" => config.set(name, &domain),
            // Other platforms set these.
            "RENDER_EXTERNAL_HOSTNAME" | "RAILWAY_PUBLIC_DOMAIN" => config.set(name, &domain),
            "DJANGO_ADMIN_URL" => config.set(name, "admin/"),
            "SERVER_NAME" if config.detected.contains(&"Flask") => config.set(name, &domain),
            "CSRF_TRUSTED_ORIGINS" | "SITE_ROOT" | "NEXTAUTH_URL" | "RENDER_EXTERNAL_URL" => {
                config.set(name, &format!("https://{domain}"))
            }
            _ if credential.is_in(name) || fields.contains(name) => unset.push(name.as_str()),
            _ => {}
        }
    }
    set_required(project, &fields, config);
    unset.retain(|name| credential.is_in(name) || !config.has_variable(name));
    if config.uses("rq") {
        config.refer("RQ_REDIS_URL", "REDIS_URL", None);
    }
    if !unset.is_empty() {
        let names = unset.join(", ");
        config.note(format!(
            "The app reads {names}. Pass those that it needs with `ctl deploy --env-file`."
        ));
    }
}

/// The variables for the fields of pydantic settings that have no default.
fn required_fields(project: &Project) -> Vec<String> {
    let field = Pattern::new(
        r"^(?:    |\t)([a-zA-Z]\w*: *[\w.\[\]]+ *(?:= *Field\((?:\.\.\.|\w*alias=).*|#.*)?)$",
    );
    let mut names = Vec::new();
    for (_, body) in project.search(PYTHON, r"^class \w+\(BaseSettings\):((?:\n+[ \t].*)+)") {
        let prefix = find(r"env_prefix`? *[=:] *`(\w+)", body).unwrap_or_default();
        for line in field.all(body).filter(|it| !contains(r"default\w*=", it)) {
            let own = format!("{prefix}{}", line.split(':').next().unwrap_or(line));
            names.push(find(r"(?:alias|env)=`(\w+)", line).unwrap_or(&own).to_ascii_uppercase());
        }
    }
    names.retain(|name| !contains(RESERVED, name));
    names.truncate(MAX_REQUIRED);
    names
}

/// Python code that reads a variable without a default often fails to load if it is unset.
fn set_required(project: &Project, fields: &[String], config: &mut Config) {
    let read = r"\b(?:environ\[|(?:config|env(?:\.\w+)?|getenv|environ\.get)\()`([A-Z][A-Z0-9_]+)`(?:, *cast=\w+)?[)\]]";
    let mut found = project.search(PYTHON, read);
    found.extend(fields.iter().map(|name| ("", name.as_str())));
    found.retain(|it| {
        config.language == PYTHON && !contains(RESERVED, it.1) && !it.1.ends_with("_URL")
    });
    let strict =
        project.search(PYTHON, r"\b(?:environ\[|(?:config|env(?:\.\w+)?|int\([\w.]+)\()`(\w+)`");
    let examples = project.texts(r"^\.?env[._-](example|sample|template|dist)$");
    for (_, name) in found.into_iter().take(MAX_REQUIRED) {
        let example =
            examples.lines().find_map(|it| it.strip_prefix(name)?.trim_start().strip_prefix('='));
        let example = example.map(|it| it.trim().trim_matches(['"', '\'']));
        let is_mail = contains("MAIL", name);
        let is_strict = strict.iter().any(|it| it.1 == name) || fields.iter().any(|it| it == name);
        let value = match example {
            _ if config.has_variable(name) => continue,
            Some(value)
                if (is_strict || name == "ALGORITHM")
                    && contains(r"^[\w./-]{1,80}$", value)
                    && !contains("KEY|SECRET|TOKEN$|PASS|ENV|DEBUG|USER|HOST", name) =>
            {
                value
            }
            _ if !is_mail || !is_strict => continue,
            _ if name.ends_with("PORT") => "587",
            _ if name.ends_with("TLS") => "True",
            _ => "",
        };
        config.set(name, value);
        config.note(
            "Review [env]. It has example or empty values for variables that the app requires.",
        );
    }
}

pub fn note_public(project: &Project, config: &mut Config) {
    let required = super::public_variables::required(project);
    let names: Vec<&str> = required.iter().map(String::as_str).collect();
    if !names.is_empty() {
        config.note(format!("The pages read {}. Set them in [env].", super::some_of(&names)));
    }
}

/// The spelling of "off" that the code understands. To Python itself, `"False"` is true.
fn false_value(project: &Project, name: &str) -> &'static str {
    if project.mentions(PYTHON, &format!(r"\bint\(.*`{name}`")) {
        "0"
    } else if project.mentions(PYTHON, &format!(r"= *(bool\()?os\.[\w.]+\(`{name}`[^()\n]*\)+ *$"))
    {
        ""
    } else {
        "False"
    }
}
