use std::fs;

use rung_api::backlog::{Backlog, Layout};
use rung_bundle::{Manifest, Strategy};
use tempfile::TempDir;

use super::*;

type Files<'a> = &'a [(&'a str, &'a str)];

fn folder(files: Files) -> (TempDir, InitArguments) {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("My Shop");
    fs::create_dir(&folder).unwrap();
    for (path, text) in files {
        let path = folder.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    (root, InitArguments { folder, ..InitArguments::default() })
}

/// The manifest, the ignore file and the printed report.
fn initialized(files: Files) -> (Manifest, String, String) {
    let (_root, arguments) = folder(files);
    let report = init(&arguments).unwrap();
    let read = |name| fs::read_to_string(arguments.folder.join(name)).unwrap();
    (parse_manifest(&read(MANIFEST)).unwrap(), read(ignore::FILE_NAME), render(&report))
}

#[test]
fn a_new_wagtail_site_gets_production_settings_and_a_volume() {
    let base = "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3'}}\n\
        INSTALLED_APPS = ['django.contrib.staticfiles']\nMEDIA_ROOT = BASE_DIR / 'media'\n\
        STATIC_ROOT = os.path.join(BASE_DIR, \"static\")\nSTATIC_URL = \"/static/\"";
    let (manifest, ignored, report) = initialized(&[
        ("requirements.txt", "Django>=5\nwagtail>=7\n# gunicorn"),
        ("manage.py", ""),
        ("site/wsgi.py", ""),
        ("site/settings/base.py", base),
        ("site/settings/dev.py", "ALLOWED_HOSTS = ['*']"),
        ("site/settings/production.py", ""),
        ("env/pyvenv.cfg", ""),
        (".env", ""),
    ]);
    assert_eq!((manifest.name.as_str(), manifest.domain.as_str()), ("my-shop", "my-shop.test"));
    assert!(manifest.is_sandboxed());
    assert_eq!(manifest.web.command, "gunicorn site.wsgi --bind $HOST:$PORT");
    assert_eq!(manifest.release.unwrap().command, "python manage.py migrate --noinput");
    assert_eq!(manifest.env["DJANGO_SETTINGS_MODULE"], "rung_settings");
    assert_eq!(manifest.volume.unwrap().dirs, ["data", "media"]);
    assert!(manifest.env_random.contains_key("SECRET_KEY"));
    assert_eq!(manifest.files.unwrap().dir, "static");
    assert!(manifest.build.is_some() && manifest.db.is_none());
    for pattern in [".env", "/env", "*.sqlite3", "node_modules", ignore::INCLUDE_GITIGNORE] {
        assert!(ignored.lines().any(|line| line == pattern), "{ignored}");
    }
    for text in ["SQLite", "Created rung_settings.py", "ALLOWED_HOSTS", "My Shop' --env-file"] {
        assert!(report.contains(text), "{report}");
    }
}

#[test]
fn the_release_command_creates_the_data_directories_of_an_entry_point() {
    let (manifest, ..) = initialized(&[
        ("requirements.txt", "django"),
        ("manage.py", ""),
        ("site/wsgi.py", ""),
        ("site/settings.py", "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3'}}"),
        ("entrypoint.sh", "mkdir -p data\r\nmkdir -p /run/app data/$USER data/assets\r\n"),
    ]);
    let expected = "mkdir -p data/assets && python manage.py migrate --noinput";
    assert_eq!(manifest.release_command(), Some(expected));
}

#[test]
fn an_app_with_an_s3_library_gets_a_bucket() {
    for (file, expected) in [
        (("requirements.txt", "django-storages[s3]"), true),
        (("package.json", r#"{"dependencies": {"@aws-sdk/client-s3": "3"}}"#), true),
        (("requirements.txt", "flask"), false),
    ] {
        let (manifest, ..) = initialized(&[file, ("Procfile", "web: serve")]);
        assert_eq!(manifest.bucket.is_some(), expected, "{file:?}");
    }
}

#[test]
fn a_backlog_is_declared_only_when_it_is_certain() {
    let python = (("requirements.txt", "celery\nredis\nrq"), "tasks.py");
    let node = (("package.json", r#"{"dependencies": {"bullmq": "5"}}"#), "work.js");
    let ruby = (("Gemfile", "gem 'rails'\ngem 'sidekiq'"), "config/initializers/sidekiq.rb");
    let on_redis = "app = Celery(broker=os.environ['REDIS_URL'])";
    let bullmq = "require('bullmq'); url = process.env.REDIS_URL; new Worker('mail', run)";
    for ((packages, path), code, command, expected) in [
        (python, "", "rq worker -u $REDIS_URL high low -s", "rq high,low"),
        (python, "", "rq worker", "rq default"),
        (python, "", "uv run rq worker --maintenance-interval 30 --worker-ttl=45 a", "rq a"),
        (python, "", "rq worker -c settings", ""),
        (python, "", "rq worker -u $OTHER_URL", ""),
        (python, on_redis, "celery -A tasks worker -Q a,b", "celery a,b"),
        (python, on_redis, "celery -A tasks beat", ""),
        (python, on_redis, "celery -A worker beat", ""),
        (python, "broker_url = os.environ['REDIS_URL'] + '/1'", "celery -A tasks worker", ""),
        (python, "broker_url = os.environ['BROKER_URL']", "celery -A tasks worker", ""),
        (node, bullmq, "node work.js", "bullmq mail"),
        (node, &format!("{bullmq}; new Worker(name, run)"), "node work.js", ""),
        (node, &format!("{bullmq}; prefix = 'a'"), "node work.js", ""),
        (ruby, "", "bundle exec sidekiq", "sidekiq "),
        (ruby, "", "bundle exec sidekiq -q a,2 -q b", "sidekiq a,b"),
        (ruby, "config.redis = { url: ENV['JOBS_URL'] }", "bundle exec sidekiq", ""),
    ] {
        let procfile = format!("jobs: {command}");
        let (manifest, ..) = initialized(&[packages, (path, code), ("Procfile", &procfile)]);
        let found = match &manifest.workers["jobs"].backlog {
            Some(Backlog::Redis { layout: Layout::Library { library, queues, .. }, .. }) => {
                format!("{} {}", library.name(), queues.join(","))
            }
            _ => String::new(),
        };
        assert_eq!(found, expected, "{command} with {code}");
    }
}

#[test]
fn workers_get_the_flags_that_their_version_has() {
    let added = |file, command: &str| {
        let code = ("tasks.py", "app = Celery(broker=os.environ['REDIS_URL'])");
        let procfile = format!("jobs: {command}");
        let files =
            [("requirements.txt", "celery\nredis\nrq"), file, code, ("Procfile", &procfile)];
        initialized(&files).0.workers["jobs"].command.replacen(command, "", 1)
    };
    for (path, text, has_flag) in [
        ("requirements.txt", "redis\r\nCelery[redis]\r\ncelery-once==3.0", true),
        ("requirements.txt", "redis\ncelery>=5.2,<6 ; python_version < '3.14'", true),
        ("requirements.txt", "redis\ncelery~=5.3", true),
        ("requirements.txt", "redis\ncelery==5.*", true),
        ("requirements.txt", "redis\ncelery~=5.3.1", false),
        ("requirements.txt", "celery[redis] == 5.5.3", false),
        ("requirements.txt", "redis\ncelery>=5,<5.6", false),
        ("pyproject.toml", "[project]\ndependencies = ['celery>=5', 'flask<3']", true),
        ("pyproject.toml", "[tool.poetry.dependencies]\ncelery = '^5.2'", true),
        ("pyproject.toml", "[tool.poetry.dependencies]\ncelery = { version = '5.2.7' }", false),
        ("uv.lock", "[[package]]\nname = 'celery'\nversion = '5.4.0'", false),
        ("uv.lock", "[[package]]\nname = 'celery'\nversion = '5.10.0'", true),
        ("Pipfile.lock", r#"{"default": {"celery": {"hashes": [], "version": "==5.4.0"}}}"#, false),
        ("settings.py", "CELERY_WORKER_PREFETCH_MULTIPLIER = 16", false),
    ] {
        let expected = if has_flag { " --disable-prefetch" } else { "" };
        assert_eq!(added((path, text), "celery -A tasks worker"), expected, "{text}");
    }
    for (packages, command, expected) in [
        ("redis\nrq", "rq worker", ""),
        ("redis\nrq", "rq worker -s", " --maintenance-interval 30 --worker-ttl 45"),
        ("redis\nrq", "rq worker -s --worker-ttl 60", " --maintenance-interval 30"),
        ("redis\nrq==1.13.0", "rq worker -s", ""),
    ] {
        assert_eq!(added(("requirements.txt", packages), command), expected, "{command}");
    }
}

#[test]
fn a_procfile_overrides_detection_and_its_commands_stay_as_written() {
    let procfile = "\u{feff}web: node \"a b.js\" '\\n' $PORT\r\nrelease:./migrate\r\n# old\r\n\
        Mail_Queue: celery -A a worker\r\ntimer: celery -A a beat\r\nnonsense\r\n";
    let (manifest, _, report) = initialized(&[
        ("Procfile", procfile),
        ("package.json", r#"{"scripts": {"start": "x"}, "dependencies": {"pg": "8"}}"#),
        (".env.example", "DB_HOST=localhost\nCELERY_BROKER_URL=\nMY_DB_PORT="),
    ]);
    assert_eq!(manifest.web.command, r#"node "a b.js" '\n' $PORT"#);
    assert_eq!(manifest.release.unwrap().command, "./migrate");
    assert_eq!(manifest.workers["timer"].strategy, Strategy::Replace);
    assert_eq!(manifest.workers["mail-queue"].strategy, Strategy::default());
    assert_eq!(manifest.env_refs.keys().collect::<Vec<_>>(), ["CELERY_BROKER_URL", "DB_HOST"]);
    assert!(report.contains("Procfile line 6"), "{report}");
}

#[test]
fn each_framework_gets_its_web_process_and_migrations() {
    let next = ("package.json", r#"{"dependencies": {"next": "15"}}"#);
    let prisma = [("prisma/schema.prisma", "\"postgresql\""), ("prisma/migrations/a", "")];
    let symfony = r#"{"require": {"symfony/framework-bundle": "*"}}"#;
    let cases: [(Files, &str, &str); 12] = [
        (&[("app.py", "site = Flask(__name__)")], "gunicorn app:site ", ""),
        (
            &[("app/__init__.py", "def create_app():\n a = Flask(1)")],
            "gunicorn 'app:create_app()'",
            "",
        ),
        (
            &[("app/main.py", "api = FastAPI()"), ("alembic.ini", "")],
            "uvicorn app.main:api",
            "alembic",
        ),
        (
            &[("Gemfile", ""), ("config/application.rb", ""), ("db/migrate/1.rb", ""), next],
            "bundle exec rails server",
            "bundle exec rails db:migrate",
        ),
        (&[next, prisma[0], prisma[1]], "next start", "prisma migrate deploy"),
        (&[("artisan", ""), ("public/index.php", "")], "public", "php artisan migrate"),
        (&[("composer.json", symfony), ("public/index.php", "")], "public", ""),
        (&[("Procfile", "web: vendor/bin/heroku-php-nginx -C a.conf web/")], "web", ""),
        (&[("go.mod", "module a.test/shop/v2"), ("a.go", "package main")], "bin/shop", ""),
        (&[("go.mod", "module a"), ("cmd/a/a.go", ""), ("cmd/web/a.go", "")], "bin/web", ""),
        (&[("Cargo.toml", "package.name = 'shop'"), ("src/main.rs", "")], "bin/shop", ""),
        (&[], "echo 'Set [web] command", ""),
    ];
    for (files, web, release) in cases {
        let (manifest, ..) = initialized(files);
        let found = manifest.web.document_root.unwrap_or(manifest.web.command);
        assert!(found.starts_with(web), "{files:?}: {found}");
        let found = manifest.release.map(|task| task.command).unwrap_or_default();
        assert!(found.starts_with(release) && found.is_empty() == release.is_empty(), "{found}");
    }
    assert_eq!(initialized(&[("index.php", "")]).0.build, None);
}

#[test]
fn an_image_is_sticky_but_gets_no_key_that_its_build_lacks() {
    let (_root, mut arguments) = folder(&[
        ("package.json", r#"{"dependencies": {"next": "16", "socket.io": "4"}}"#),
        ("Dockerfile", "FROM node\nWORKDIR /app\nCMD npm start"),
    ]);
    arguments.dockerfile = Some("Dockerfile".into());
    assert!(render(&init(&arguments).unwrap()).contains("ENCRYPTION_KEY"));
    let text = fs::read_to_string(arguments.folder.join(MANIFEST)).unwrap();
    assert!(text.contains("sticky = true") && !text.contains("ENCRYPTION_KEY"), "{text}");
    assert!(text.contains("# dir = \"/app/.next/static\""), "{text}");
}

#[test]
fn a_generated_secret_is_valid_in_standard_base64() {
    let secret = deploy_env::generate(255).ok().unwrap();
    assert!(secret.len() == 255 && secret.bytes().all(|it| it.is_ascii_alphanumeric()));
}

#[test]
fn existing_files_are_not_changed() {
    let manifest = "name = 'old'\n[worker.a]\ncommand = 'a'\n";
    let (_root, arguments) = folder(&[(MANIFEST, manifest), ("package.json", "{}")]);
    let read = |name| fs::read_to_string(arguments.folder.join(name)).unwrap();
    let report = init(&arguments).unwrap();
    assert_eq!((report.name.as_str(), report.created), ("old", vec![ignore::FILE_NAME.to_owned()]));
    // Without [build], the app needs its node_modules.
    assert!(!read(ignore::FILE_NAME).contains("node_modules"));
    assert!(!read(ignore::FILE_NAME).contains(ignore::INCLUDE_GITIGNORE));
    fs::write(arguments.folder.join(ignore::FILE_NAME), "mine").unwrap();
    assert_eq!(init(&arguments).unwrap().unchanged, [MANIFEST, ignore::FILE_NAME]);
    assert_eq!((read(MANIFEST), read(ignore::FILE_NAME)), (manifest.into(), "mine".into()));
}

#[test]
fn invalid_input_writes_nothing() {
    for (name, domain, package) in
        [("Shop", "a.test", "{}"), ("a", "a.test\"\n[db]", "{}"), ("a", "a.test", "{")]
    {
        let (_root, mut arguments) = folder(&[("package.json", package)]);
        (arguments.name, arguments.domain) = (Some(name.into()), Some(domain.into()));
        assert_eq!(init(&arguments).err().map(|failure| failure.code), Some(Code::Usage));
        assert_eq!(fs::read_dir(&arguments.folder).unwrap().count(), 1);
    }
}

/// Each case has files and `>` lines, whose text must occur in what `ctl init` writes or prints.
/// The text of a `>!` line must not.
#[test]
fn each_layout_gets_its_configuration() {
    let mut failures = Vec::new();
    let lists = [include_str!("layouts.txt"), include_str!("assets.txt")];
    for case in lists.into_iter().flat_map(|it| it.split("\n\n")) {
        let (expected, files): (Vec<_>, Vec<_>) =
            case.lines().skip(1).partition(|it| it.starts_with('>'));
        let lines: Vec<_> = files.iter().map(|it| it.replace("\\n", "\r\n")).collect();
        let files: Vec<_> =
            lines.iter().map(|it| it.split_once(": ").unwrap_or((it, ""))).collect();
        let (_root, arguments) = folder(&files);
        let report = init(&arguments).unwrap_or_else(|error| panic!("{case}\n{error:?}"));
        let mut output = render(&report);
        output.extend(
            report.created.iter().map(|it| fs::read_to_string(arguments.folder.join(it)).unwrap()),
        );
        for line in expected {
            if output.contains(line[2..].trim()) == line.starts_with(">!") {
                failures.push(format!("{case}\nfailed: {line}\n{output}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(16))]
    #[test]
    fn paths_in_the_code_never_break_the_manifest(path in "[a/.$'\" é-]{0,8}") {
        let code = format!("app = Flask(1)\nsqlite3.connect('{path}a.db')\nrequest.files\n'{path}/uploads'");
        let (manifest, ..) = initialized(&[("app.py", &code)]);
        let command = manifest.web.command.replace("$HOST:$PORT", "");
        proptest::prop_assert!(!command.contains(['$', '\'', '"']), "{}", command);
    }
}
