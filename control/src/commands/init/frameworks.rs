//! Recognizes Ruby, PHP, Java, Go and Rust apps.

use rung_bundle::build::{PlanError, Source};

use super::config::{Build, Config, Web};
use super::project::{PHP, Pattern, Project, contains, find, join};
use super::shell_word;
use super::static_files::StaticFiles;

pub fn ruby(project: &Project, config: &mut Config) -> Result<(), PlanError> {
    let source = project.source;
    let Some(gemfile) = source.text("Gemfile")? else { return Ok(()) };
    config
        .packages
        .extend(Pattern::new(r"^[ \t]*gem[ (]*`([\w-]+)").all(&gemfile).map(str::to_owned));
    config.postgres |= config.uses("pg");
    config.build_outputs.extend(["/.bundle".into(), "/vendor/bundle".into()]);
    if source.has("config/application.rb") {
        rails(project, &gemfile, config);
        return Ok(());
    }
    config.detected.push("Ruby");
    if source.has("config.ru") {
        config.set("RACK_ENV", "production");
        config.serve(if config.uses("puma") {
            "bundle exec puma --bind tcp://$HOST:$PORT"
        } else {
            "bundle exec rackup --host $HOST --port $PORT"
        });
    }
    Ok(())
}

fn rails(project: &Project, gemfile: &str, config: &mut Config) {
    config.detected.push("Rails");
    config.serve("bundle exec rails server --binding $HOST --port $PORT --pid $TMPDIR/server.pid");
    config.ignore.extend(["/config/master.key", "/config/credentials/*.key"].map(String::from));
    config.build_outputs.extend(["/public/assets".into(), "/tmp/cache".into()]);
    if !project.paths(r"^config/credentials.*\.enc$").is_empty() {
        config.note(
            "If the app reads its credentials, pass RAILS_MASTER_KEY with `ctl deploy --env-file`.",
        );
    }
    if project.has("app/assets") {
        config.static_files = Some(StaticFiles::assets("public/assets", "/assets"));
    }
    if gemfile.contains("Gemfile.local") && !contains("^gem `puma", gemfile) {
        // Bundler accepts a gem of the test group a second time only with the same version.
        let line = find("^ +(gem `puma`.*)", gemfile).unwrap_or("gem 'puma'");
        config.files.insert("Gemfile.local".into(), format!("{line}\n"));
    }
    config.has_framework_storage = true;
    if project.has("lib/redmine.rb") {
        config.uploads.insert("files".into());
        config.first_run =
            Some("bundle exec rails redmine:load_default_data REDMINE_LANG=en".into());
    } else if project.text("config/storage.yml").contains("Disk") {
        config.uploads.insert("storage".into());
    }
    if config.uses("carrierwave") {
        config.uploads.insert("public/uploads".into());
    }
    if project.has("config/database.yml") || project.has("db/migrate") {
        rails_database(project, config);
    }
}

fn rails_database(project: &Project, config: &mut Config) {
    const FILE: &str = "config/database.yml";
    if !config.postgres && config.uses("sqlite3") {
        config.set("DATABASE_URL", "sqlite3:storage/production.sqlite3");
        config.volume.insert("storage".into());
    } else if config.postgres || !config.uses("mysql2") {
        if !config.postgres {
            config.note("The Gemfile has no PostgreSQL driver. Add the gem pg.");
        }
        config.postgres = true;
        config
            .variables
            .extend(Pattern::new("[A-Z_]+").all(&project.text(FILE)).map(str::to_owned));
        further_databases(project, &project.text(FILE), config);
        if !project.source.has(FILE) {
            let text = "# DATABASE_URL provides the rest.\nproduction:\n  adapter: postgresql\n";
            config.files.insert(FILE.into(), text.into());
        }
    }
}

/// Rails 8 has a database for each of Solid Cache, Solid Queue and Solid Cable. Each becomes a schema
/// of the app's database, so that it needs no servers of its own.
fn further_databases(project: &Project, databases: &str, config: &mut Config) {
    let production = find(r"(?s)^production:(.*?)(?:^\S|\z)", databases).unwrap_or_default();
    let mut names = Vec::from_iter(Pattern::new(r"^  (\w+):").all(production));
    let is_further = |name: &&str| ["cache", "queue", "cable"].contains(name);
    if !names.contains(&"primary") || !names.iter().any(is_further) {
        return;
    }
    names.retain(is_further);
    for name in &names {
        let url = format!("${{DATABASE_URL}}?options=-csearch_path%3D{name}");
        config.template(&format!("{}_DATABASE_URL", name.to_ascii_uppercase()), &url);
    }
    let schemas = names.iter().map(|name| format!("CREATE SCHEMA IF NOT EXISTS {name};"));
    config.release = Some(format!(
        "bundle exec ruby -rpg -e 'PG.connect(ENV.fetch(%q(DATABASE_URL))).exec(%q({}))' && \
         bundle exec rails db:prepare",
        String::from_iter(schemas)
    ));
    if names.contains(&"queue") && project.has("bin/jobs") {
        config.workers.insert("jobs".into(), "bundle exec ruby bin/jobs".into());
    }
}

pub fn php(project: &Project, config: &mut Config) -> Result<(), PlanError> {
    let source = project.source;
    let composer = source.json("composer.json")?;
    let roots = ["public", "web", "public_html", "htdocs", "www", "webroot", ".", "src"];
    let mut root = roots.into_iter().find(|root| source.has(&format!("{root}/index.php")));
    // As a static site, these scripts would be published as text.
    let has_pages = project.has("index.html") && !project.paths(r"\.php$").is_empty();
    let has_script = !project.paths(r"^[^/.]+\.php$").is_empty();
    let is_unclaimed = root.is_none() && config.web.is_none() && !project.has("package.json");
    if is_unclaimed && (has_pages || has_script) {
        root = Some(".");
    }
    if composer.is_none() && root.is_none() {
        return Ok(());
    }
    if let Some(root) = root.filter(|_| config.web.is_none()) {
        config.web = Some(Web::DocumentRoot(root.into()));
        config.working_directory = root.into();
        config.language = PHP;
        enable_short_tags(project, root, config);
    }
    // Without a lock file, vendor may be the only record of the versions.
    if source.has("composer.lock") {
        config.build_outputs.push("/vendor".into());
    }
    let composer = composer.unwrap_or_default();
    let requires = |package: &str| composer["require"][package].is_string();
    config.postgres |= requires("ext-pdo_pgsql") || requires("ext-pgsql");
    let required = || composer["require"].as_object().into_iter().flat_map(|it| it.keys());
    config.packages.extend(required().cloned());
    let needs_build = required().any(|name| name.contains('/'))
        || project.mentions(PHP, "vendor/autoload")
        || contains(r#""(build|dependencies)" *:"#, &project.text("package.json"));
    if !needs_build && config.language == PHP {
        config.build = Build::None;
    }
    if source.has("artisan") {
        config.detected.push("Laravel");
        config.redis |= requires("laravel/horizon");
        config.postgres = true;
        config.variables.extend(
            ["HOST", "PORT", "DATABASE", "USERNAME", "PASSWORD"].map(|it| format!("DB_{it}")),
        );
        config.build_outputs.push("/bootstrap/cache/*.php".into());
        config.has_framework_storage = true;
        config.uploads.insert("storage/app".into());
        if project.has("storage/app/public") {
            config.static_files = Some(StaticFiles::assets("storage/app/public", "/storage"));
        }
    } else if requires("symfony/framework-bundle") {
        config.detected.push("Symfony");
        config.commits_env_file = true;
        config.ignore.push("/var".into());
        config.postgres |= requires("doctrine/doctrine-migrations-bundle");
    } else {
        config.detected.push("PHP");
    }
    Ok(())
}

/// Debian's `php.ini` disables `<?`, so such code would be sent to the client as text.
fn enable_short_tags(project: &Project, root: &str, config: &mut Config) {
    if !project.mentions(PHP, r"(^|[\s>])<\?(\s|\$|echo|if|for|include|require)") {
        return;
    }
    let path = join(root, ".user.ini");
    // With the option, an XML declaration is a syntax error.
    if project.source.has(&path) || project.mentions(PHP, r"^<\?xml") {
        config.note(format!("Code after `<?` runs only with `short_open_tag = On` in {path}."));
    } else {
        config.files.insert(path, "short_open_tag = On\n".into());
    }
}

pub fn java(project: &Project, config: &mut Config) {
    let (tool, directory) = match project.paths(r"^(pom\.xml|build\.gradle(\.kts)?)$").last() {
        Some(&"pom.xml") => ("Maven", "target"),
        Some(_) => ("Gradle", "build"),
        None => return,
    };
    config.detected.push(tool);
    config.build_outputs.push(format!("/{directory}"));
    config.serve("java -Dserver.port=$PORT -jar bin/app.jar");
}

pub fn go(source: &dyn Source, config: &mut Config) -> Result<(), PlanError> {
    let Some(module) = source.text("go.mod")? else { return Ok(()) };
    config.detected.push("Go");
    config.postgres |= module.contains("/jackc/pgx") || module.contains("/lib/pq");
    let is_main = |file: &String| {
        let text = || source.text(file).ok().flatten().unwrap_or_default();
        file.ends_with(".go") && text().lines().any(|line| line.trim() == "package main")
    };
    let mut programs = source.list("cmd");
    programs.retain(|name| !source.list(&format!("cmd/{name}")).is_empty());
    let path =
        module.lines().find_map(|line| line.strip_prefix("module")?.split_whitespace().next());
    if let Some(path) = path.filter(|_| source.list("").iter().any(is_main)) {
        // Go names the program after the last element that is not a major version.
        let is_version =
            |part: &&str| part.strip_prefix('v').is_some_and(|n| n.parse::<u32>().is_ok());
        let name = path.trim_matches('"').rsplit('/').find(|part| !is_version(part));
        programs.splice(0..0, name.map(str::to_owned));
    }
    serve_program(&programs, config);
    Ok(())
}

pub fn rust(source: &dyn Source, config: &mut Config) -> Result<(), PlanError> {
    let Some(cargo) = source.toml("Cargo.toml")? else { return Ok(()) };
    config.detected.push("Rust");
    config.build_outputs.push("/target".into());
    config.postgres |= cargo["dependencies"].to_string().contains("postgres");
    let targets = cargo["bin"].as_array().into_iter().flatten();
    let mut programs: Vec<_> =
        targets.filter_map(|target| target["name"].as_str()).map(str::to_owned).collect();
    if programs.is_empty() && source.has("src/main.rs") {
        programs.extend(cargo["package"]["name"].as_str().map(str::to_owned));
    }
    serve_program(&programs, config);
    Ok(())
}

/// Serves the compiled program that looks most like a server.
fn serve_program(programs: &[String], config: &mut Config) {
    let server = programs.iter().find(|name| ["server", "web", "api"].contains(&name.as_str()));
    let Some(program) = server.or(programs.first()) else { return };
    if programs.len() > 1 && config.web.is_none() {
        config.note(format!("There are several programs. Check that {program} is the web server."));
    }
    config.serve(shell_word(&format!("bin/{program}")));
}
