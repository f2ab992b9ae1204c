//! The Procfile, whose entries override the detected commands.

use rung_bundle::build::{PlanError, Source};

use super::config::{Build, Config, Web};
use super::node::DEVELOPMENT_SERVER;
use super::project::{contains, find};
use super::to_name;

pub fn apply(source: &dyn Source, config: &mut Config) -> Result<(), PlanError> {
    let Some(text) = source.text("Procfile")? else { return Ok(()) };
    config.detected.push("Procfile");
    let mut detected_web = config.web.take();
    let detected_workers = std::mem::take(&mut config.workers);
    let mut releases = Vec::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let Some((name, command)) = entry(line) else {
            config.note(format!(
                "Procfile line {} is not `NAME: COMMAND`; it was skipped.",
                index + 1
            ));
            continue;
        };
        match name.as_str() {
            "web"
                if (detected_web.is_some() || config.is_static_site())
                    && (is_replaced(&command, config) || lacks_entry_point(source, &command)) =>
            {
                config.note(
                    "The Procfile's web entry was replaced with the detected production setup.",
                );
                config.web = detected_web.take();
            }
            // The same command, with the variables that select its port.
            "web" if matches!(&detected_web, Some(Web::Command(it)) if it.ends_with(&format!("&& {command}"))) =>
            {
                config.web = detected_web.take();
            }
            "web" => {
                if config.static_files.take_if(|files| files.is_site).is_some() {
                    config.build = Build::Detected;
                }
                let app = find(r"\bgunicorn (?:.* )?(`?[a-zA-Z][\w.-]*:[a-z][\w()]*`?)", &command);
                let command = match app.filter(|_| config.files.contains_key("rung_wsgi.py")) {
                    Some(app) => command.replacen(app, "rung_wsgi:app", 1),
                    None => {
                        // `FLASK_APP` names an entry point that replaces the database URL.
                        config.files.retain(|path, text| {
                            !path.ends_with("rung_wsgi.py") || text.contains("DATABASE_URL")
                        });
                        command
                    }
                };
                let fixed =
                    find(r"(?:(?:--bind| -b)[ =]?`?[\w.]*:|--port[ =])([1-9]\d+)\b", &command);
                // With both, a proxy on $PORT is in front of the server.
                let fixed = fixed.filter(|_| !contains(r"\$\{?PORT\b", &command));
                config.port = fixed.and_then(|it| it.parse().ok()).or(config.port);
                config.web = Some(web(command));
            }
            "release" => releases.push(command),
            "console" | "rake" => {
                config.note(format!("The Procfile's {name} entry was skipped; use `ctl run`."));
            }
            _ => _ = config.workers.insert(name, command),
        }
    }
    if releases.len() > 1 {
        config.note("The Procfile has several release entries. [release] command runs them all.");
    }
    if !releases.is_empty() {
        config.release = Some(releases.join(" && "));
    }
    if config.workers.is_empty() {
        config.workers = detected_workers;
        config.web = config.web.take().or(detected_web);
    } else if config.web.is_none() {
        config.note("The Procfile has no web entry, so the app runs only workers.");
    }
    Ok(())
}

/// Whether a web command starts a development server, or the script that detection has examined.
fn is_replaced(command: &str, config: &Config) -> bool {
    contains(DEVELOPMENT_SERVER, command)
        || contains(
            r"manage\.py runserver|flask run|^nodemon |^(npm|yarn) (run )?(start|dev)$",
            command,
        )
        // Without its value `-`, this option stops Gunicorn.
        || command.ends_with(" --log-file")
        || config.detected.contains(&"Flask") && contains(r"^python3? \S+\.py$", command)
}

/// A Procfile that was copied from another project names that project's module.
fn lacks_entry_point(source: &dyn Source, command: &str) -> bool {
    let module = find(r"^gunicorn (\w[\w-]*)[\w.:]*(?: --log-file[ =]?-)?$", command);
    let exists = |name: &str| {
        [format!("{name}.py"), name.to_owned(), format!("src/{name}")]
            .iter()
            .any(|it| source.has(it))
    };
    module.is_some_and(|name| !exists(name))
}

fn entry(line: &str) -> Option<(String, String)> {
    let (label, command) = line.split_once(':')?;
    let (name, command) = (to_name(label), command.trim().replace('\t', " "));
    (!name.is_empty() && !label.trim().contains(' ') && !command.is_empty())
        .then_some((name, command))
}

/// Heroku's PHP launchers exist only there. Their last argument is the document root.
fn web(command: String) -> Web {
    let words: Vec<_> = command.split_whitespace().collect();
    let Some(launcher) = words.iter().position(|word| word.contains("heroku-php-")) else {
        return Web::Command(command);
    };
    let root = match &words[launcher + 1..] {
        [.., option, _] if option.starts_with('-') => ".",
        [.., root] if !root.starts_with('-') => root.trim_end_matches('/'),
        _ => ".",
    };
    Web::DocumentRoot(root.to_owned())
}
