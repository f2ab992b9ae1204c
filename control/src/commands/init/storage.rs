//! Where an app stores its data: stores that Rung provides, files, and outside services.

use super::config::{Config, Web};
use super::project::{PHP, PYTHON, Pattern, Project, contains, find, is_plain, join, split};

const MAX_DIRECTORIES: usize = 6;

pub fn detect(project: &Project, config: &mut Config) {
    config.bucket |=
        config.uses("storages aws-sdk-s3 league/flysystem-aws-s3-v3 @aws-sdk/client-s3");
    config.redis |= config.uses("redis ioredis bull bullmq rq sidekiq resque predis/predis");
    // An SDK may also call other services, which the endpoint of a bucket would redirect.
    if !config.bucket
        && project.mentions(
            config.language,
            r"(client|resource)\(`s3`|\bS3Client\b|\bAWS\.S3\(|\bMinio[.(]",
        )
    {
        config.note(
            "The app has an S3 client. Add a [files] section to give it a bucket of this cluster.",
        );
    }
    if !config.has_framework_storage {
        sqlite(project, config);
        uploads(project, config);
    }
    let uses_mysql = config.uses("mysql mysql2 mysqlclient mysqldb pymysql mariadb")
        || project.has("wp-settings.php")
        || project.mentions(config.language, r"mysqli?_connect|new mysqli|`mysql:|backends\.mysql");
    let uses_mongodb = config.uses("mongodb mongoose pymongo mongoengine mongoid");
    for (name, is_used) in
        [("MySQL or MariaDB", uses_mysql && !config.postgres), ("MongoDB", uses_mongodb)]
    {
        if is_used {
            config.note(format!(
                "The app may need {name}, which Rung does not provide. Deploy it as another\n\
                 app with `[web] private = true` and a [volume], and name that app in [services]."
            ));
        }
    }
    if !config.volume.is_empty() {
        config.volume.append(&mut config.uploads);
        config.note(
            "The app uses SQLite, so it runs as one instance with a [volume], which is not\n\
             replicated. Run `ctl backup setup`, or move to PostgreSQL with [db].",
        );
    }
    create_subdirectories(project, config);
    create_log_directory(project, config);
}

/// Git stores no empty directory, and most loggers do not create theirs.
fn create_log_directory(project: &Project, config: &mut Config) {
    let file = r"[`/](logs?)(?:/|`(?:, *| */ *)f?`).+\.log`";
    let found = project.search(config.language, file).pop().filter(|_| config.language != PHP);
    let Some((_, name)) = found else { return };
    let directory = join(&config.working_directory, name);
    if is_plain(&directory) {
        // The build and the release command run at the top.
        let top = if directory == name { String::new() } else { format!(" {name}") };
        config.before_build.push(format!("mkdir -p {directory}{top}"));
        config.note(format!(
            "Files in {directory} are lost at a restart. `ctl logs` shows only the app's output."
        ));
    }
}

/// The app may rely on data directories that its container's entry point creates.
fn create_subdirectories(project: &Project, config: &mut Config) {
    let scripts = project.texts(r"^(docker/)?[\w-]*(bootstrap|entrypoint|start)\.sh$");
    let is_retained = |path: &&str| {
        let mut parents = config.volume.iter().chain(&config.uploads);
        is_plain(path) && parents.any(|parent| path.starts_with(&format!("{parent}/")))
    };
    let pattern = Pattern::new(r"^ *mkdir -p (.+)");
    let named = pattern.all(&scripts).flat_map(str::split_whitespace);
    let paths: Vec<_> = named.filter(is_retained).take(MAX_DIRECTORIES).collect();
    if !paths.is_empty() {
        let rest = config.release.take().map(|it| format!(" && {it}")).unwrap_or_default();
        config.release = Some(format!("mkdir -p {}{rest}", paths.join(" ")));
    }
}

/// A directory for a volume that hides no files of the app.
pub fn data_directory(project: &Project) -> &'static str {
    let is_taken = !project.paths(r"^data(/[^.]|$)").is_empty();
    if is_taken { "volume-data" } else { "data" }
}

/// Puts each SQLite file on a volume: with its directory if that holds only data, or else by a link.
fn sqlite(project: &Project, config: &mut Config) {
    let is_used = config.uses("sqlite sqlite3 better-sqlite3")
        || project.mentions(config.language, r"(?i)sqlite(3|:|\+)|(node|bun):sqlite");
    let variables = project.variables(config.language);
    let usual = ["DATABASE_URL", "DATABASE_URI", "SQLALCHEMY_DATABASE_URI"];
    let url = url_variable(project).or(usual.into_iter().find(|name| variables.contains(*name)));
    // Without another driver, SQLAlchemy can only use SQLite.
    let has_no_driver = url.is_some()
        && config.uses("sqlalchemy sqlmodel")
        && !config.uses("mysql mysqlclient pymysql mariadb pyodbc");
    if !(is_used || has_no_driver) || config.postgres {
        return;
    }
    if let Some(name) = url.filter(|_| config.uses("sqlalchemy sqlmodel")) {
        let driver = if config.uses("aiosqlite") { "+aiosqlite" } else { "" };
        let directory = data_directory(project);
        for name in usual.into_iter().filter(|it| variables.contains(*it)).chain([name]) {
            config.set(name, &format!("sqlite{driver}:////run/rung/app/{directory}/db.sqlite3"));
        }
        config.volume.insert(directory.into());
        return;
    }
    let lines = project.search(config.language, r"^.*\w\.(?:db|sqlite3?)`.*$");
    let mut files = std::mem::take(&mut config.sqlite_files);
    files.extend(
        lines
            .into_iter()
            .take(16)
            .filter_map(|(path, line)| sqlite_path(project, config, path, line)),
    );
    let mut links = String::new();
    for file in files.iter().take(MAX_DIRECTORIES) {
        let directory = split(file).0;
        if project.has(file) {
            config.ignore.push(format!("!/{file}"));
            config.note(format!("{file} is uploaded, and becomes the initial database."));
        }
        let is_shipped = |path: &String| {
            split(path).0 == directory && (path.ends_with(".sql") || path.ends_with(".prisma"))
        };
        if project.is_data_directory(directory) && !project.files.iter().any(is_shipped) {
            config.volume.insert(directory.to_owned());
        } else if matches!(config.web, Some(Web::Command(_))) {
            let stored = join(data_directory(project), &file.replace('/', "-"));
            if project.has(file) {
                links += &format!("[ -e {stored} ] || cp {file} {stored} && ");
            }
            links += &format!("ln -sfr {stored} {file} || exit; ");
            config.volume.insert(split(&stored).0.to_owned());
            config.note(format!(
                "The commands in rung.toml link {file} to {stored}. In `ctl run`, use the latter."
            ));
        }
        if config.language == PHP {
            config.note(format!("Check that visitors cannot download {file}."));
        }
    }
    // Such a command drops existing tables, so it runs only for a missing database.
    if let ([file], None) = (Vec::from_iter(&files).as_slice(), &config.release) {
        config.release = config.first_run.take().map(|create| format!("[ -s {file} ] || {create}"));
    }
    let web = match &mut config.web {
        Some(Web::Command(command)) => Some(command),
        _ => None,
    };
    for command in web.into_iter().chain(&mut config.release).chain(config.workers.values_mut()) {
        command.insert_str(0, &links);
    }
    if config.volume.is_empty() {
        config.note(
            "The app may use SQLite, whose file stays on one node, without a backup. Move it to a\n\
             directory of its own, and list that in `[volume] dirs`.",
        );
    }
}

/// The variable from which SQLAlchemy gets its URL.
pub fn url_variable<'a>(project: &'a Project) -> Option<&'a str> {
    let read = r"DATABASE_UR[IL]`?\]? *= *\(?\s*[\w.]*env[\w.]*[(\[]\s*`([A-Z][A-Z_]+)`";
    project.search(PYTHON, read).into_iter().map(|it| it.1).find(|it| !it.contains("TEST"))
}

/// The file that a line of code in `path` names.
fn sqlite_path(project: &Project, config: &Config, path: &str, line: &str) -> Option<String> {
    let literal = find(
        r"(?:`|sqlite:///|sqlite:|\})((?:[\w.-]+`(?:, *| */ *)`)*[\w./-]*\w\.(?:db|sqlite3?))`",
        line,
    )?;
    // The name of a variable or key precedes a default value.
    let names = literal
        .split(['"', '\'', '`', ',', ' '])
        .filter(|it| !it.starts_with(char::is_uppercase) || it.contains('.'));
    let mut name = names.collect::<Vec<_>>().join("/");
    let urls = project.search(PYTHON, r"sqlite:///(\w[\w/]*/\{\w+)\}");
    let mut templates = urls.iter().filter_map(|it| it.1.split_once('{'));
    if let Some((directory, _)) = templates.find(|it| find(r"\w+", line) == Some(it.1)) {
        name.insert_str(0, directory);
    }
    let is_beside_code = contains(r"(?i)__dir|__file__|base_?dir|root_path|_dir\b", line);
    if literal.starts_with('/') && !is_beside_code || name.starts_with("django.") {
        return None;
    }
    let is_flask_url =
        !is_beside_code && !line.contains("getcwd") && project.mentions(PYTHON, r"\bSQLAlchemy\(");
    // Flask-SQLAlchemy resolves relative paths in the instance folder since version 3.
    let is_old = contains(
        r"(?i)^flask(.sqlalchemy==[012]|==([01]|2\.[01]))\.",
        &project.text("requirements.txt"),
    ) || config.files.values().any(|it| it.contains("flask-sqlalchemy<3"));
    let file = if line.contains("instance_path") || is_flask_url && !is_old {
        join(&config.working_directory, &join("instance", &name))
    } else if is_beside_code {
        join(split(path).0, &name)
    } else if is_flask_url {
        join(split(project.search(PYTHON, r"\bFlask\(").first()?.0).0, &name)
    } else {
        join(&config.working_directory, &name)
    };
    is_plain(&file).then_some(file)
}

fn uploads(project: &Project, config: &mut Config) {
    if project.has("wp-settings.php") {
        config.uploads.insert("wp-content/uploads".into());
        return;
    }
    let receives = config.uses("multer formidable express-fileupload @fastify/multipart")
        || project.mentions(config.language, r"move_uploaded_file|request\.files|\bUploadFile\b");
    if receives {
        let existing = project.directories.iter().chain(&project.ignored);
        let mut found: Vec<_> =
            existing.filter(|it| matches!(split(it).1, "upload" | "uploads")).cloned().collect();
        if found.is_empty() {
            let named = project.search(config.language, r"`((?:[\w.-]+/)*uploads)/?`");
            found.extend(named.into_iter().map(|(_, it)| join(&config.working_directory, it)));
        }
        found.retain(|it| project.is_data_directory(it));
        config.uploads.extend(found.into_iter().take(MAX_DIRECTORIES));
    }
    let writes =
        project.mentions(config.language, r"file_put_contents\(|writeFile(Sync)?\(|json\.dump\(");
    if (receives || writes) && config.uploads.is_empty() && !config.bucket {
        config.note(
            "Uploads and other files that the app writes are private to one instance, and may be\n\
             lost. List their directories in `[files] dirs`.",
        );
    }
}
