//! Tests of detection. Those in `scripts` run the planned scripts.

mod scripts;

use std::collections::BTreeMap;

use super::*;

type Files<'a> = &'a [(&'a str, &'a str)];

fn planned(files: Files) -> Result<Plan, PlanError> {
    let source: BTreeMap<_, _> =
        files.iter().map(|(path, text)| (*path, text.as_bytes())).collect();
    plan_source(&source, None)
}

fn names(files: Files) -> Vec<String> {
    planned(files).unwrap().steps.into_iter().map(|step| step.name).collect()
}

#[test]
fn a_mixed_app_checks_first_and_collects_assets_last() {
    let django = [
        ("requirements.txt", "django"),
        ("manage.py", ""),
        ("shop/settings/base.py", "STATIC_ROOT = BASE_DIR / 'static'"),
        ("package.json", "\u{feff}{\"scripts\": {\"build\": \"vite build\"}}\r\n"),
        ("pnpm-lock.yaml", "lockfileVersion: '9.0'"),
    ];
    let expected = [
        "check Python",
        "check Node.js",
        "install Python dependencies from requirements.txt",
        "install Node.js dependencies with pnpm",
        "pnpm run build",
        "compile Python bytecode",
        "collect Django's static files",
    ];
    assert_eq!(names(&django), expected);
    let rails =
        [("Gemfile", "gem 'propshaft'"), ("config/application.rb", ""), ("app/assets/a.css", "")];
    assert_eq!(names(&rails).last().unwrap(), "precompile Rails' assets");
    assert_eq!(names(&rails[..2]).last().unwrap(), "install gems with Bundler");
}

#[test]
fn the_lock_file_or_the_declaration_selects_the_package_manager() {
    for (package, lock, text, expected) in [
        ("{}", "package-lock.json", "{}", "'npm' 'with_npm' 'once'"),
        ("{}", "yarn.lock", "# yarn lockfile v1", "'yarn@1' 'yarn' 'with_yarn' 'once'"),
        ("{}", "yarn.lock", "\n__metadata:", "'@yarnpkg/cli-dist@4' 'with_yarn_berry' 'always'"),
        ("{}", "bun.lockb", "", "'bun@1' 'with_bun'"),
        ("{}", "pnpm-lock.yaml", "lockfileVersion: '6.0'", "'pnpm@8'"),
        (r#"{"packageManager": "pnpm@9.1.0+sha1.0"}"#, "yarn.lock", "", "'pnpm@9.1.0'"),
    ] {
        let plan = planned(&[("package.json", package), (lock, text)]).unwrap();
        let commands = format!("{} {}", plan.steps[0].command, plan.steps[1].command);
        assert!(expected.split(' ').all(|word| commands.contains(word)), "{commands}");
    }
}

#[test]
fn mistakes_are_reported_with_their_file() {
    let node = ("package.json", r#"{"engines": {"node": ">=20"}}"#);
    let python = ("pyproject.toml", "[project]\ndependencies = ['Flask_Login>=1']");
    let cases: [(Files, &str); 14] = [
        (&[("pyproject.toml", "[tool.ruff]")], "`[build] command`"),
        (&[("package.json", "{,}")], "package.json is invalid"),
        (&[node, ("package-lock.json", "{\"a\"")], "lock file package-lock.json is broken"),
        (&[node, ("yarn.lock", "a\n<<<<<<< HEAD")], "line 2: merge conflict"),
        (&[node, (".nvmrc", "banana")], "unknown Node.js version \"banana\""),
        (&[("Gemfile", "ruby '3.2.1'"), (".ruby-version", "3.1")], "3.1 (.ruby-version) and 3.2.1"),
        (&[python, ("uv.lock", "a = 1\n[[package")], "uv.lock is broken: line 2"),
        (&[python, ("uv.lock", "version = 1")], "lacks flask-login"),
        (&[python, ("runtime.txt", "pypy-7")], "unknown Python version"),
        (&[("requirements.txt", "-r base.txt")], "includes base.txt"),
        (&[("Gemfile", ""), ("Gemfile.lock", "GEM")], "`bundle lock`"),
        (&[("composer.json", "{}"), ("composer.lock", "{}")], "`composer update`"),
        (&[("go.mod", "module a"), ("go.sum", "a v1")], "`go mod tidy`"),
        (&[("Cargo.toml", ""), ("Cargo.lock", "=")], "Cargo.lock is broken"),
    ];
    for (files, expected) in cases {
        let error = planned(files).unwrap_err();
        let message = format!("{error}; {}", error.advice());
        assert!(message.contains(expected), "{message}");
        assert_eq!(Failure::from(error).code, Code::InvalidManifest);
    }
}

#[test]
fn requirements_files_may_include_each_other() {
    let plan = planned(&[
        ("requirements.txt", "-r deps/prod.txt # all\n./lib[fast]\n-e ./tool"),
        ("deps/prod.txt", "--constraint=pins.txt\n-r ../requirements.txt"),
        ("deps/pins.txt", ""),
        ("lib/setup.py", ""),
    ]);
    let command = &plan.unwrap().steps[1].command;
    for input in ["'./deps/prod.txt'", "'./deps/pins.txt'", "'./lib'", "'./tool/setup.py'"] {
        assert!(command.contains(input), "{command}");
    }
}

#[test]
fn versions_follow_from_pins_ranges_and_dependencies() {
    let engines = |range| format!(r#"{{"engines": {{"node": "{range}"}}}}"#);
    let (exact, ancient, word) = (engines("14.15.0"), engines("0.10.x"), engines("latest"));
    let scripts = r#"{"dependencies": {"react-scripts": "^3.4.1"}}"#;
    let cases: [(Files, &str); 16] = [
        (&[("package.json", "{}"), ("mise.toml", "tools.node = ['24', '20']")], "24 (mise.toml)"),
        (&[("Gemfile", ""), (".mise.toml", "tools.ruby.version = '3.4'")], "3.4 (.mise.toml)"),
        (&[("pom.xml", ""), ("mise.toml", "tools.java = 'temurin-17'")], "'Java 17 (mise.toml)'"),
        (&[("package.json", "{}"), ("mise.toml", "tools.node = 'lts'")], "'Node.js' '0:"),
        (&[("requirements.txt", "Django==6.1")], "'3012000:1000000000' '>=3.12.0,<3.13.0a0'"),
        (&[("requirements.txt", "-r a.txt"), ("a.txt", "Django==2.0.3")], "<3.8 (django)"),
        (
            &[("requirements.txt", "Django==2.0"), ("runtime.txt", "Python 3.9.1\r\n")],
            "'Python 3.9.1 (runtime.txt)'",
        ),
        (&[("Pipfile", "[requires]\npython_version = '3.7'")], "'>=3.7.0,<3.8.0a0'"),
        (&[("package.json", &exact)], "<14.15.1a0' '14000000:15000000' '>=14.0.0,<15.0.0a0'"),
        (&[("package.json", &exact), (".nvmrc", "lts/erbium")], "'Node.js 12 (.nvmrc)'"),
        (&[("package.json", &ancient)], "'>=6.0.0,<7.0.0a0'"),
        (&[("package.json", &word)], "'0:1000000000' '>=22.0.0,<23.0.0a0'"),
        (&[("package.json", scripts)], "'0:17000000' '>=16.0.0,<17.0.0a0'"),
        (&[("Gemfile", "ruby '3.2.3'")], "'>=3.2.0,<3.3.0a0'"),
        (&[("pom.xml", "<java.version>1.8</java.version>")], "'>=8.0.0,<9.0.0a0'"),
        (&[("build.gradle", "JavaLanguageVersion.of(21)")], "'Java 21 (build.gradle)'"),
    ];
    for (files, expected) in cases {
        let command = &planned(files).unwrap().steps[0].command;
        assert!(command.contains(expected), "{files:?}: {command}");
    }
}

#[test]
fn python_dependencies_are_found_in_every_layout() {
    let poetry = "[tool.poetry]\nname = 'my-shop'\ndependencies = { flask = '*' }\n\
        [build-system]\nbuild-backend = 'poetry.core.masonry.api'";
    let pipfile = ("Pipfile", "[packages]\nA_b = '*'\nc = { version = '>1', extras = ['d'] }");
    let lock = r#"{"default": {"a-b": {"version": "==2", "markers": "m"}}, "develop": {"e": {}}}"#;
    let server = ("rung.toml", "web.command = 'cd a&&gunicorn -k uvicorn.workers.UvicornWorker'");
    let old = ("requirements.txt", "pycairo==1\npsycopg2==2.5.4");
    let cases: [(Files, &str); 11] = [
        (&[("requirements.txt", "a\npycairo==1\npython-apt==2\nb")], "'a\nb'"),
        (&[old, (resolved::FILE_NAME, "repair-pins")], "'pycairo==1\npsycopg2==2.7.7'"),
        (&[old], "'from_file'"),
        (&[("pyproject.toml", poetry)], "'none' '' 'from_poetry'"),
        (&[("pyproject.toml", poetry), ("src/my_shop/a.py", "")], "'editable' '' 'from_package'"),
        (&[pipfile], "'A_b\nc[d]>1'"),
        (&[pipfile, ("Pipfile.lock", lock)], "'a-b==2 ; (m)\nc[d]>1'"),
        (
            &[("requirements/base.txt", ""), ("requirements/prod.txt", "")],
            "'requirements/prod.txt'",
        ),
        (&[("requirements.txt", "a\r\npkg_resources==0.0.0\r\npywin32==1\r\nb")], "'a\nb'"),
        (&[("requirements.txt", "a @ file:///C:/ci/a_16/work\nsqlite3\nvenv\nb")], "'a\nb'"),
        (&[("requirements.txt", ""), server], "'gunicorn uvicorn'"),
    ];
    for (files, expected) in cases {
        let command = &planned(files).unwrap().steps[1].command;
        assert!(command.contains(expected), "{files:?}: {command}");
    }
}
