//! Declares the backlog of a worker whose library, Redis server and queues are certain.

use super::config::Config;
use super::project::{JAVASCRIPT, PYTHON, Pattern, Project, contains, find};

/// A library, and the queues unless its default applies.
pub type Backlog = (&'static str, Vec<String>);

const PYTHON_LAUNCHER: &str = "(?:(?:uv|poetry|pipenv) run |python3? -m )?";
/// The options whose values change neither the server nor the keys.
const RQ_NEUTRAL_OPTIONS: &str =
    r"^(-[PS]|--([\w-]+-(ttl|interval)|max-[\w-]+|logging_level|path|serializer))$";

pub fn detect(project: &Project, config: &mut Config) {
    for (name, command) in config.workers.iter().filter(|_| config.redis) {
        let backlog = sidekiq(project, config, command)
            .or_else(|| rq(project, command))
            .or_else(|| celery(project, config, command))
            .or_else(|| bullmq(project, command));
        config.backlogs.extend(backlog.map(|backlog| (name.clone(), backlog)));
    }
}

fn owned<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    names.map(str::to_owned).collect()
}

fn sidekiq(project: &Project, config: &Config, command: &str) -> Option<Backlog> {
    find(r"^(bundle exec |bin/)?sidekiq( -[Ccetqr] [\w./,-]+)*$", command)?;
    let setup = project.texts(r"^config/initializers/.*(sidekiq|redis)");
    let is_custom = contains(r"namespace|\bdb:|REDIS_URL.*\}/", &setup)
        || contains(r"\.redis *=", &setup) && !contains("`REDIS_URL`", &setup);
    let queues = owned(Pattern::new(r" -q ([\w.-]+)").all(command));
    let is_alone = config.workers.values().filter(|it| it.contains("sidekiq")).count() == 1;
    (!is_custom && (is_alone || !queues.is_empty())).then_some(("sidekiq", queues))
}

fn rq(project: &Project, command: &str) -> Option<Backlog> {
    let arguments = find(&format!("^{PYTHON_LAUNCHER}rq worker( .*|)$"), command)?;
    let mut words = arguments.split([' ', '=']).filter(|word| !word.is_empty());
    let mut queues = Vec::new();
    while let Some(word) = words.next() {
        match word {
            "-s" | "--with-scheduler" | "-v" | "--verbose" | "-q" | "--quiet" => {}
            _ if contains(RQ_NEUTRAL_OPTIONS, word) => _ = find(r"^[\w./-]+$", words.next()?)?,
            "-u" | "--url" => _ = find(r"^`?\$REDIS_URL`?$", words.next()?)?,
            _ => queues.push(find(r"^\w[\w.-]*$", word)?.to_owned()),
        }
    }
    if queues.is_empty() {
        queues.push("default".to_owned());
    }
    (!project.variables(PYTHON).contains("RQ_KEY_PREFIX")).then_some(("rq", queues))
}

fn celery(project: &Project, config: &Config, command: &str) -> Option<Backlog> {
    let worker = r"celery (-A |--app[ =])[\w.:]+ worker( [\w .,=-]*)?$";
    find(&format!("^{PYTHON_LAUNCHER}{worker}"), command)?;
    let broker = r"(?i:broker(_url)?) *= *([\w.]+[(\[]`REDIS_URL`(, *`\S*`)?[)\]]) *([,)]|$)";
    let custom = r"(?i)global_keyprefix|priority_steps|(task|celery)_(queues|default_queue)";
    let is_certain = project.mentions(PYTHON, broker)
        && !project.mentions(PYTHON, custom)
        && !config.has_variable("CELERY_BROKER_URL");
    let queues = find(r" (?:-Q ?|--queues[ =])([\w.,-]+)", command).unwrap_or_default();
    is_certain.then(|| ("celery", owned(queues.split(',').filter(|name| !name.is_empty()))))
}

/// The command's own script must create all of the app's workers, each with a literal name.
fn bullmq(project: &Project, command: &str) -> Option<Backlog> {
    let code = project.text(find(r"^(?:node|tsx|bun) (?:\./)?([\w/-]+\.[cm]?[jt]s)$", command)?);
    let queues = owned(Pattern::new(r"new Worker\(\s*`([\w .-]+)`\s*,").all(&code));
    let is_certain = contains("`bullmq`", &code)
        && contains(r"env\.REDIS_(URL|HOST)\b", &code)
        && !contains(r"\bprefix\b|\bdb *:", &code)
        && !queues.is_empty()
        && queues.len() == project.search(JAVASCRIPT, r"new Worker\b").len();
    is_certain.then_some(("bullmq", queues))
}
