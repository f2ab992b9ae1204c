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
        ("{}", "package-lock.json", "{}", "'npm' '' 'with_npm' 'once'"),
        ("{}", "yarn.lock", "# yarn lockfile v1", "'yarn@1' 'with_yarn' 'once'"),
        ("{}", "yarn.lock", "\n__metadata:", "'@yarnpkg/cli-dist@4' 'with_yarn_berry' 'always'"),
        ("{}", "pnpm-lock.yaml", "lockfileVersion: '6.0'", "'pnpm@8'"),
        (r#"{"packageManager": "pnpm@9.1.0+sha1.0"}"#, "yarn.lock", "", "'pnpm@9.1.0'"),
    ] {
        let plan = planned(&[("package.json", package), (lock, text)]).unwrap();
        assert!(plan.steps[1].command.contains(expected), "{}", plan.steps[1].command);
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
        (&[node, (".nvmrc", "lts/hydrogen")], "18 (.nvmrc) and >=20 (package.json)"),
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
