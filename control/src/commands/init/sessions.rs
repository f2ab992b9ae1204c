//! Finds apps that hold a visitor's state in one process, and so need `[web] sticky`.

use super::config::{Config, Web};
use super::project::{JAVASCRIPT, PHP, Project};

/// Their clients send several requests for one connection or page.
const PACKAGES: &str = "socket.io engine.io sockjs @nestjs/platform-socket.io @feathersjs/socketio \
    fastify-socket.io sails-hook-sockets socketio engineio streamlit gradio nicegui shiny chainlit \
    memorystore session-file-store";
/// Without a `store`, these keep sessions in memory.
const SESSIONS: [&str; 2] = ["express-session", "@fastify/session"];
/// Its dot keeps it from being served. An image's own server does not use it.
pub const SESSIONS_DIR: &str = ".sessions";

pub fn detect(project: &Project, config: &mut Config) {
    let Some(web) = &config.web else { return };
    let runs = |name: &str| matches!(web, Web::Command(it) if it.split(' ').any(|it| it == name));
    let imports = project.search(config.language, r"(?:require\(|from )`([\w@./-]+)`");
    let uses =
        |name: &&str| config.uses(name) || runs(name) || imports.iter().any(|it| it.1 == *name);
    let has_store = project.mentions(JAVASCRIPT, r"\bstore *[:,}]|\.store *=|^\s*store$");
    let has_php_files = project.mentions(PHP, r"\bsession_start\(")
        && !project.mentions(PHP, "save_handler")
        && !project.texts(r"\.user\.ini$").contains("save_handler");
    let in_memory = SESSIONS.into_iter().filter(|_| !has_store);
    config.sticky =
        PACKAGES.split(' ').chain(in_memory).find(uses).or(has_php_files.then_some("PHP"));
    if has_php_files && matches!(web, Web::DocumentRoot(_)) {
        let dirs = if config.volume.is_empty() { &mut config.uploads } else { &mut config.volume };
        dirs.insert(SESSIONS_DIR.into());
        config.set("PHP_SESSION_DIR", SESSIONS_DIR);
    } else if let Some(name) = config.sticky {
        config.note(format!(
            "{name} keeps sessions in one instance, so [web] sticky binds each browser to one with a cookie.\n\
             Instances do not share that state, and a deploy or a restart discards it."
        ));
    }
}
