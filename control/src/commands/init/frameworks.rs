//! Recognizes Ruby, PHP, Node.js, Go and Rust apps.

use rung_bundle::build::{PlanError, Source};

use super::config::{Config, Web};
use super::shell_word;

pub fn ruby(source: &dyn Source, config: &mut Config) -> Result<(), PlanError> {
    let Some(gemfile) = source.text("Gemfile")? else { return Ok(()) };
    let uses = |gem: &str| {
        let mut lines = gemfile.lines().filter(|line| line.trim_start().starts_with("gem"));
        lines.any(|line| line.split(['"', '\'']).nth(1) == Some(gem))
    };
    config.postgres |= uses("pg");
    config.build_outputs.extend(["/.bundle".into(), "/vendor/bundle".into()]);
    if source.has("config/application.rb") {
        rails(source, config)?;
        if uses("sidekiq") {
            config.note("Sidekiq needs [redis], which provides REDIS_URL, and a [worker.NAME].");
        }
        return Ok(());
    }
    config.detected.push("Ruby");
    if source.has("config.ru") {
        config.set("RACK_ENV", "production");
        config.serve(if uses("puma") {
            "bundle exec puma --bind tcp://$HOST:$PORT"
        } else {
            "bundle exec rackup --host $HOST --port $PORT"
        });
    }
    Ok(())
}

fn rails(source: &dyn Source, config: &mut Config) -> Result<(), PlanError> {
    config.detected.push("Rails");
    config.serve("bundle exec rails server --binding $HOST --port $PORT --pid $TMPDIR/server.pid");
    config.set("RAILS_ENV", "production");
    config.set("RAILS_LOG_TO_STDOUT", "1");
    config.set("RAILS_SERVE_STATIC_FILES", "1");
    config.ignore.extend(["/config/master.key", "/config/credentials/*.key"].map(String::from));
    config.build_outputs.extend(["/public/assets".into(), "/tmp/cache".into()]);
    config.note("Pass SECRET_KEY_BASE or RAILS_MASTER_KEY with `ctl deploy --env-file`.");
    if source.has("app/assets") {
        config.static_files = Some(("public/assets".into(), "/assets".into()));
    }
    let database = source.text("config/database.yml")?;
    if database.is_some() || source.has("db/migrate") {
        config.release = Some("bundle exec rails db:migrate".into());
        if !config.postgres {
            config.note("The Gemfile has no PostgreSQL driver. Add the gem pg.");
        }
        config.postgres = true;
        config.map_variables(&database.unwrap_or_default());
    }
    Ok(())
}

pub fn php(source: &dyn Source, domain: &str, config: &mut Config) -> Result<(), PlanError> {
    let composer = source.json("composer.json")?;
    let roots = ["public", "web", "public_html", "htdocs", "www"];
    let root = roots.into_iter().find(|root| source.has(&format!("{root}/index.php")));
    let root = root.or(source.has("index.php").then_some("."));
    if composer.is_none() && root.is_none() {
        return Ok(());
    }
    if let Some(root) = root {
        config.web.get_or_insert(Web::DocumentRoot(root.into()));
    }
    // Without a lock file, vendor may be the only record of the versions.
    if source.has("composer.lock") {
        config.build_outputs.push("/vendor".into());
    }
    let composer = composer.unwrap_or_default();
    let requires = |package: &str| composer["require"][package].is_string();
    config.postgres |= requires("ext-pdo_pgsql") || requires("ext-pgsql");
    if source.has("artisan") {
        config.detected.push("Laravel");
        config.postgres = true;
        config.release = Some("php artisan migrate --force".into());
        config.set("APP_ENV", "production");
        config.set("APP_URL", &format!("https://{domain}"));
        config.set("LOG_CHANNEL", "stderr");
        config.set("DB_CONNECTION", "pgsql");
        config.map_variables("DB_HOST DB_PORT DB_DATABASE DB_USERNAME DB_PASSWORD");
        config.build_outputs.push("/bootstrap/cache/*.php".into());
        config.note(
            "Pass APP_KEY with `ctl deploy --env-file`. That file overrides [env], so\n\
             remove its local APP_ENV and DB_* values.",
        );
    } else if requires("symfony/framework-bundle") {
        config.detected.push("Symfony");
        config.commits_env_file = true;
        config.set("APP_ENV", "prod");
        config.ignore.push("/var".into());
        if requires("doctrine/doctrine-migrations-bundle") {
            config.postgres = true;
            let migrate = "doctrine:migrations:migrate --no-interaction --allow-no-migration";
            config.release = Some(format!("php bin/console {migrate}"));
        }
        config.note("Symfony needs .env, so it is uploaded. Keep APP_SECRET in another file.");
    } else {
        config.detected.push("PHP");
    }
    Ok(())
}

pub fn node(source: &dyn Source, config: &mut Config) -> Result<(), PlanError> {
    let Some(package) = source.json("package.json")? else { return Ok(()) };
    let uses = |name: &str| package["dependencies"][name].is_string();
    config.detected.push(if uses("next") { "Next.js" } else { "Node.js" });
    if config.web.is_some() {
        return Ok(());
    }
    config.set("NODE_ENV", "production");
    config.postgres |= ["pg", "postgres", "pg-promise"].into_iter().any(uses);
    let mut entries =
        package["main"].as_str().into_iter().chain(["server.js", "index.js", "app.js"]);
    let start = package["scripts"]["start"].as_str();
    if uses("next") && start.is_none_or(|start| start == "next start") {
        config.serve("next start --hostname $HOST --port $PORT");
    } else if let Some(start) = start {
        // npm stands between Rung's signals and the app, so it runs only where it is needed.
        let needs_npm = start.contains("npm_") || package["scripts"]["prestart"].is_string();
        config.serve(if needs_npm || start.contains(char::is_control) {
            "npm start"
        } else {
            start
        });
    } else if let Some(entry) = entries.find(|entry| source.has(entry)) {
        config.serve(format!("node {}", shell_word(entry)));
    }
    if uses("next") {
        config.build_outputs.push("/.next".into());
        config.static_files = Some((".next/static".into(), "/_next/static".into()));
    }
    if let Some(schema) = source.text("prisma/schema.prisma")? {
        config.detected.push("Prisma");
        config.postgres |= schema.contains("\"postgresql\"");
        if !config.postgres {
            config.note("Set the provider in prisma/schema.prisma to postgresql, and add [db].");
        } else if source.has("prisma/migrations") {
            config.release = Some("prisma migrate deploy".into());
        }
    }
    Ok(())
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
