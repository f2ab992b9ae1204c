//! The change that corrects each finding of a release check.

use std::path::Path;

use super::framework::Framework::{self, Django, Laravel, Rails};

const MAX_VARIABLES: usize = 8;

#[derive(Clone, Copy)]
pub(super) enum Topic {
    Database,
    Debug,
    SecretKey,
    Hosts,
}

/// The setting to change. `variables` are those that the app's settings read.
pub(super) fn setting(framework: Option<Framework>, topic: Topic, variables: &[String]) -> String {
    let Some(framework) = framework else { return "make the app connect to DATABASE_URL".into() };
    let change = match (framework, topic) {
        (Django, Topic::Database) => "make DATABASES use DATABASE_URL",
        (Rails, Topic::Database) => "make config/database.yml use DATABASE_URL",
        (Laravel, Topic::Database) => {
            "set DB_CONNECTION = \"pgsql\" in [env], and take the other DB_* from DATABASE_URL"
        }
        (Django, Topic::Debug) => "set DEBUG to False",
        (Rails, Topic::Debug) => {
            "set RAILS_ENV = \"production\" in [env], and turn off config.consider_all_requests_local"
        }
        (Laravel, Topic::Debug) => "set APP_DEBUG = false in [env] and in any --env-file",
        (Django, Topic::SecretKey) => {
            "take SECRET_KEY from a variable, and set that to $(openssl rand -hex 32) with \
             `ctl env set`"
        }
        (Rails, Topic::SecretKey) => {
            "set SECRET_KEY_BASE=$(openssl rand -hex 64) with `ctl env set`"
        }
        (Laravel, Topic::SecretKey) => {
            "set APP_KEY=base64:$(openssl rand -base64 32) with `ctl env set`"
        }
        (Django, Topic::Hosts) => "add the domain to ALLOWED_HOSTS",
        (Rails, Topic::Hosts) => "add the domain to config.hosts",
        (Laravel, Topic::Hosts) => "put the domain in APP_URL, or in the TrustHosts middleware",
    };
    let words: &[&str] = match topic {
        Topic::Database => &["_DB_", "_DATABASE_", "_POSTGRES", "_SQL", "_DYNO_"],
        Topic::Debug => &["_DEBUG_", "_ENVIRONMENT_", "_PRODUCTION_"],
        Topic::SecretKey => &["_SECRET_KEY_", "_DJANGO_SECRET_"],
        Topic::Hosts => &["_HOSTS_", "_HOSTNAME_", "_HOST_NAME_", "_SITE_ROOT_", "_SITE_URL_"],
    };
    let is_related = |name: &&str| words.iter().any(|word| format!("_{name}_").contains(word));
    let names = variables.iter().map(String::as_str).filter(is_related).take(MAX_VARIABLES);
    match names.collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => change.to_owned(),
        names => format!("{change} (the settings read the environment variables: {names})"),
    }
}

/// How to retain `directory` with the `dirs` of a section.
pub(super) fn retain(section: &str, directory: &Path, is_image: bool) -> String {
    if directory.file_name().is_none() || directory.is_absolute() != is_image {
        return format!("use a subdirectory of the app, and list it in [{section}] dirs");
    }
    format!("add {directory:?} to [{section}] dirs in rung.toml")
}
