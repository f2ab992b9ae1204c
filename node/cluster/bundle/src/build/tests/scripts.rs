//! Runs build scripts as a node does, with the real package managers and local packages only.

mod runtimes;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rung_proto::Digest;
use rung_test_support::skip;

use super::Files;
use crate::Limits;
use crate::build::{Folder, plan_source, resolved};
use crate::layer::{self, DEPENDENCY_DIRS, Part, RUNTIME_DIR};

/// Writes a wheel. It is also a build backend that installs `src` as an editable package.
const WHEEL: &str = r#"
import os, zipfile
def write(directory, name, version, files, more=""):
    wheel = f"{name}-{version}-py3-none-any.whl"
    info = f"{name}-{version}.dist-info/"
    files[info + "METADATA"] = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{more}"
    files[info + "WHEEL"] = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    files[info + "RECORD"] = ""
    with zipfile.ZipFile(os.path.join(directory, wheel), "w") as archive:
        for path, text in files.items():
            archive.writestr(path, text)
    return wheel
def build_editable(directory, config_settings=None, metadata_directory=None):
    return write(directory, "shop", 1, {"shop.pth": os.path.abspath("src")})
"#;

const REPAIR_PINS: Files = &[(resolved::FILE_NAME, "repair-pins")];

struct Builder {
    root: tempfile::TempDir,
    app: PathBuf,
    /// Shell commands that precede every script.
    prelude: String,
}

impl Builder {
    /// `None` if a tool is not installed.
    fn with(tools: &[&str]) -> Option<Self> {
        let root = tempfile::tempdir().unwrap();
        let builder = Self {
            app: root.path().canonicalize().unwrap().join("app"),
            root,
            prelude: String::new(),
        };
        for directory in ["app", "home", "cache", "wheels"] {
            fs::create_dir(builder.root.path().join(directory)).unwrap();
        }
        let missing = tools.iter().find(|tool| builder.run(&format!("command -v {tool}")).is_err());
        if let Some(tool) = missing {
            skip(format!("{tool} is not installed; scripts/test.sh installs it"));
            return None;
        }
        Some(builder)
    }

    /// The output of a command, as an error if it fails.
    fn run(&self, script: &str) -> Result<String, String> {
        let app = self.app.display();
        let toolchain = Path::new(env!("CARGO")).parent().unwrap().display();
        let path = format!("{app}/.venv/bin:{app}/bin:/usr/local/bin:/usr/bin:/bin:{toolchain}");
        let output = Command::new("/bin/sh")
            .args(["-c", &format!("{}\n{script}", self.prelude)])
            .current_dir(&self.app)
            .env_clear()
            .envs([("PATH", path.as_str()), ("PIP_NO_INDEX", "1"), ("UV_OFFLINE", "1")])
            .envs([("npm_config_offline", "true"), ("GOPROXY", "off")])
            .envs([("COMPOSER_DISABLE_NETWORK", "1"), ("COMPOSER_ALLOW_SUPERUSER", "1")])
            .env("PIP_FIND_LINKS", self.root.path().join("wheels"))
            .env("UV_FIND_LINKS", self.root.path().join("wheels"))
            .env("HOME", self.root.path().join("home"))
            .env("RUNG_CACHE", self.root.path().join("cache"))
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Builds a fresh source without file times. Later files replace earlier ones.
    fn build(&self, base: Files, changes: Files) -> Result<String, String> {
        let previous = self.root.path().join("previous");
        fs::rename(&self.app, &previous).unwrap();
        for (path, text) in base.iter().chain(changes) {
            let path = self.app.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            fs::File::open(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        for name in DEPENDENCY_DIRS.into_iter().chain([RUNTIME_DIR]) {
            if previous.join(name).exists() && !self.app.join(name).exists() {
                fs::rename(previous.join(name), self.app.join(name)).unwrap();
            }
        }
        fs::remove_dir_all(previous).unwrap();
        self.run(&plan_source(&Folder(&self.app), None).unwrap().script())
    }

    /// Builds a changed source, which must leave the dependency layer as it is.
    #[track_caller]
    fn rebuild(&self, base: Files, changes: Files) {
        let before = self.dependencies();
        let output = self.build(base, changes).unwrap();
        assert!(output.contains("Dependencies are unchanged"), "{output}");
        assert_eq!(self.dependencies(), before, "{output}");
    }

    /// Builds with the record of the previous build, but without its Python packages.
    #[track_caller]
    fn redeploy(&self, files: Files) -> String {
        let (mut layers, limits) = ([Vec::new(), Vec::new()], Limits::default());
        for (bytes, part) in layers.iter_mut().zip(Part::ALL) {
            layer::pack(&self.app, "a", part, bytes, &limits).unwrap();
        }
        let record = resolved::read(layers.iter().map(Vec::as_slice), &limits).unwrap();
        self.run("rm -rf .venv").unwrap();
        self.build(files, &[(resolved::FILE_NAME, &String::from_utf8(record).unwrap())]).unwrap()
    }

    fn dependencies(&self) -> Digest {
        layer::pack(&self.app, "a", Part::Dependencies, Vec::new(), &Limits::default()).unwrap()
    }

    #[track_caller]
    fn prints(&self, command: &str, expected: &str) {
        assert_eq!(self.run(command).unwrap().trim(), expected);
    }
}

#[test]
fn pip_reinstalls_only_when_a_requirements_file_changes() {
    let Some(builder) = Builder::with(&["python3"]) else { return };
    let wheels = "for n in 1, 2: write('../wheels', 'lib', n, {'lib.py': f'N = {n}'})";
    builder.run(&format!("python3 - <<'END'\n{WHEEL}\n{wheels}\nEND")).unwrap();
    let app = [
        ("requirements.txt", "-r \"it's.txt\""),
        ("it's.txt", "lib==1"),
        ("shop/settings.py", "STATIC_ROOT = 'static'"),
        ("manage.py", "import lib, sys; open(sys.argv[1], 'w').write(str(lib.N))"),
    ];
    let output = builder.build(&app, &[]).unwrap();
    assert!(output.contains("==> install Python dependencies from requirements.txt\n"));
    builder.rebuild(&app, &[("new.py", "")]);
    builder.prints("cat collectstatic", "1");
    // The fifth byte of a .pyc file is 3 if it is validated by hash.
    let flags = "python -B -c \"\
        import pathlib; print({p.read_bytes()[4] for p in pathlib.Path().rglob('*.pyc')})\"";
    builder.prints(flags, "{3}");
    builder.build(&app, &[("it's.txt", "lib==2")]).unwrap();
    builder.prints("cat collectstatic", "2");
}

#[test]
fn only_old_apps_get_pins_repaired_and_undeclared_packages_change_no_version() {
    let Some(builder) = Builder::with(&["python3"]) else { return };
    let wheels = "for n in 1, 2:\n write('../wheels', 'lib', n, {'lib.py': f'N = {n}'})\n \
        write('../wheels', 'top', n, {'top.py': f'N = {n}'}, f'Requires-Dist: lib=={n}')";
    builder.run(&format!("python3 - <<'END'\n{WHEEL}\n{wheels}\nEND")).unwrap();
    builder.build(&[("requirements.txt", "lib==1\ntop==2")], &[]).unwrap_err();
    let output = builder.build(&[("requirements.txt", "lib==1\ntop==2")], REPAIR_PINS).unwrap();
    assert!(output.contains("warning: the versions in requirements.txt conflict"), "{output}");
    builder.prints("python -c 'import lib, top; print(lib.N == top.N)'", "True");
    let extra = ("rung-requirements.txt", "top # provides top\r\nfork # provides lib\r\n");
    builder.build(&[("requirements.txt", "lib==1"), extra], &[]).unwrap();
    builder.prints("python -c 'import lib, top; print(lib.N, top.N)'", "1 1");
    builder.build(&[("requirements.txt", "lib==3")], &[]).unwrap_err();
}

#[test]
fn unpinned_packages_keep_their_versions_until_the_requirements_change() {
    let Some(builder) = Builder::with(&["python3"]) else { return };
    let wheels = "for n in 1, 2: write('../wheels', 'lib', n, {'lib.py': f'print({n})'})";
    builder.run(&format!("python3 - <<'END'\n{WHEEL}\n{wheels}\nEND")).unwrap();
    builder.build(&[("requirements.txt", "lib==1")], &[]).unwrap();
    builder.run("rm .rung-resolved; printf lib >requirements.txt").unwrap();
    for (requirement, version) in [("lib", "1"), ("lib", "1"), ("lib>0", "2")] {
        builder.redeploy(&[("requirements.txt", requirement)]);
        builder.prints("python -m lib", version);
    }
}

#[test]
fn a_pipfile_lock_selects_the_index_and_the_file() {
    let Some(mut builder) = Builder::with(&["python3"]) else { return };
    builder.prelude = "unset PIP_NO_INDEX; export HERE=$HOME".into();
    let indexes = "for n in 'abc':\n os.makedirs(f'{n}/lib')\n \
        wheel = write(f'{n}/lib', 'lib', 1, {'lib.py': f'print({n!r})'})\n \
        open(f'{n}/lib/index.html', 'w').write(f'<a href={wheel}>')";
    let script = format!("cd; python3 - <<'END'\n{WHEEL}\n{indexes}\nEND\nsha256sum b/lib/*.whl");
    let hash = format!("sha256:{:.64}", builder.run(&script).unwrap());
    let source = |name| format!("[[source]]\nname = '{name}'\nurl = 'file://${{HERE}}/{name}'\n");
    let build = |index: &str| {
        let lib = serde_json::json!({"version": "==1", "index": index, "hashes": [hash]});
        let lock = serde_json::json!({"default": {"lib": lib}}).to_string();
        builder.build(
            &[("Pipfile", &["a", "b", "c"].map(source).concat())],
            &[("Pipfile.lock", &lock)],
        )
    };
    build("b").unwrap();
    builder.prints("python -m lib", "b");
    assert!(build("a").unwrap_err().contains(&hash[7..]));
}

#[test]
fn a_post_release_replaces_a_removed_version() {
    let Some(builder) = Builder::with(&["python3"]) else { return };
    let wheels = "for n in '1.post1', '2': write('../wheels', 'lib', n, {'lib.py': f'N = {n!r}'})";
    builder.run(&format!("python3 - <<'END'\n{WHEEL}\n{wheels}\nEND")).unwrap();
    let output = builder.build(&[("requirements.txt", "Lib==1\r\n")], REPAIR_PINS).unwrap();
    assert!(output.contains("==1 is no longer published"), "{output}");
    builder.prints("python -c 'import lib; print(lib.N)'", "1.post1");
}

#[test]
fn collectstatic_gets_a_redis_url_only_if_the_settings_require_one() {
    let Some(builder) = Builder::with(&["python3"]) else { return };
    let app = [("requirements.txt", ""), ("shop/settings.py", "STATIC_ROOT = 'static'")];
    for (read, url) in [(".get('REDIS_URL')", "None"), ("['REDIS_URL']", "redis://redis.invalid")] {
        let manage = format!("import os; print(os.environ{read}, file=open('url', 'w'))");
        builder.build(&app, &[("manage.py", &manage)]).unwrap();
        builder.prints("cat url", url);
    }
}

#[test]
fn a_python_package_follows_its_source_without_a_reinstall() {
    let Some(builder) = Builder::with(&["python3"]) else { return };
    let pyproject = "[project]\nname = 'shop'\nversion = '1'\nrequires-python = '>=3.8'\n\
        [build-system]\nrequires = []\nbuild-backend = 'flit_core.api'\nbackend-path = ['.']";
    let app = [("pyproject.toml", pyproject), ("flit_core/api.py", WHEEL)];
    builder.build(&app, &[("src/shop.py", "print(1)")]).unwrap();
    builder.rebuild(&app, &[("src/shop.py", "print(2)")]);
    builder.prints("python -m shop", "2");
}

#[test]
fn npm_reuses_packages_but_runs_the_scripts_of_the_app() {
    let Some(builder) = Builder::with(&["npm"]) else { return };
    let package = r#"{"devDependencies": {"lib": "file:lib"}, "scripts":
        {"postinstall": "cp input copied", "build": "node -p 'require(\"lib\")' | cat copied - >out"}}"#;
    let lock = r#"{"lockfileVersion": 3, "packages": {
        "": {"devDependencies": {"lib": "file:lib"}}, "lib": {"version": "1.0.0", "dev": true},
        "node_modules/lib": {"resolved": "lib", "link": true}}}"#;
    let app = [
        ("package.json", package),
        ("package-lock.json", lock),
        ("lib/package.json", r#"{"name": "lib", "version": "1.0.0"}"#),
        ("lib/index.js", "module.exports = 'lib'"),
        ("input", "1"),
    ];
    builder.build(&app, &[]).unwrap();
    builder.prints("cat out", "1lib");
    builder.rebuild(&app, &[("input", "2")]);
    builder.prints("cat out", "2lib");
    builder.rebuild(
        &app,
        &[("rung.toml", "[build]\nbefore = 'printf 3 >input'\nafter = 'mv out moved'")],
    );
    builder.prints("cat moved", "3lib");

    let stale = [("package-lock.json", r#"{"lockfileVersion": 3, "packages": {}}"#)];
    let output = builder.build(&app, &stale).unwrap();
    assert!(output.contains("warning: the lock file does not match"), "{output}");
    builder.prints("cat out", "1lib");
    let failing = package.replace("cp input copied", "false");
    let output = builder.build(&app, &[("package.json", &failing)]).unwrap_err();
    assert!(output.contains("with npm\" failed"), "{output}");
    fs::write(builder.app.join("node_modules/.partial"), "").unwrap();
    builder.build(&app, &[]).unwrap();
    assert!(!builder.app.join("node_modules/.partial").exists());

    builder.build(&app, &[("node_modules/.committed", "kept")]).unwrap();
    builder.prints("cat node_modules/.committed out", "kept1lib");
}

#[test]
fn bundler_installs_path_gems_and_falls_back_to_the_gems_of_the_node() {
    let Some(builder) = Builder::with(&["bundle"]) else { return };
    let gemspec = "Gem::Specification.new('greeting', '1.0') { |s| s.summary = s.author = 'a' }";
    let app = [
        ("Gemfile", "ruby '>= 2.7'\ngem 'greeting', path: 'greeting'"),
        ("greeting/greeting.gemspec", gemspec),
        ("greeting/lib/greeting.rb", "puts 'hello'"),
        ("vendor/own", "kept"),
    ];
    builder.build(&app, &[]).unwrap();
    builder.rebuild(&app, &[("new.rb", "")]);
    builder.prints("bundle exec ruby -e 'require \"greeting\"'; cat vendor/own", "hello\nkept");

    // No source provides Rake, but every Ruby comes with it.
    let system = [("Gemfile", "gem 'rake'")];
    assert!(builder.build(&system, &[]).unwrap().contains("Using this node's gems"));
    builder.rebuild(&system, &[]);
    builder.prints("bundle exec ruby -e 'require \"rake\"; puts Rake.name'", "Rake");
    let output = builder.build(&[("Gemfile", "gem 'absent'")], &[]).unwrap_err();
    assert!(output.contains("neither installed nor found"), "{output}");
}

#[test]
fn composer_reuses_vendor_and_updates_the_class_map() {
    let Some(builder) = Builder::with(&["composer"]) else { return };
    let composer = r#"{"require": {"php": ">=7.4", "a/lib": "*"}, "autoload": {"classmap": ["src"]},
        "repositories": [{"type": "path", "url": "lib"}, {"packagist.org": false}]}"#;
    let app = [
        ("composer.json", composer),
        (
            "lib/composer.json",
            r#"{"name": "a/lib", "version": "1.0", "autoload": {"files": ["f"]}}"#,
        ),
        ("lib/f", "<?php const LIB = 'lib';"),
        ("src/A.php", "<?php class A {}"),
    ];
    builder.build(&app, &[]).unwrap();
    builder.rebuild(&app, &[("index.php", "")]);
    builder.build(&app, &[("src/B.php", "<?php class B { const C = 'b'; }")]).unwrap();
    builder.prints("php -r 'require \"vendor/autoload.php\"; echo LIB, B::C;'", "libb");
}

#[test]
fn go_and_rust_leave_only_current_binaries() {
    let Some(builder) = Builder::with(&["go", "cargo"]) else { return };
    for word in ["one", "two"] {
        let go = format!("package main\nfunc main() {{ println(\"{word}\") }}");
        let rust = format!("fn main() {{ println!(\"{word}\") }}");
        let app = [
            ("go.mod", "module example.test/shop\ngo 1.18"),
            ("cmd/server/main.go", &go),
            ("Cargo.toml", "[package]\nname = 'tool'\nrust-version = '1.70'\n[workspace]"),
            ("src/main.rs", &rust),
        ];
        builder.build(&app, &[]).unwrap();
        builder.prints("server 2>&1; tool", &format!("{word}\n{word}"));
        assert!(!builder.app.join("target").exists());
    }
}

#[test]
fn without_the_runtime_layer_a_wrong_version_stops_the_build_before_any_install() {
    let Some(builder) = Builder::with(&["python3", "node"]) else { return };
    let app = [("requirements.txt", ""), ("package.json", "{}")];
    for (file, expected) in [
        (
            (".python-version", "3.99.1\r\n"),
            "needs Python 3.99.1 (.python-version), but this node has 3.",
        ),
        ((".nvmrc", "v4"), "needs Node.js v4 (.nvmrc), but this node has "),
    ] {
        let output = builder.build(&app, &[file]).unwrap_err();
        assert!(output.contains(expected) && !output.contains("==> install"), "{output}");
        assert!(output.contains("after all nodes are upgraded"), "{output}");
    }
}

#[test]
fn a_custom_command_replaces_detection_and_stops_at_its_first_error() {
    let Some(builder) = Builder::with(&[]) else { return };
    fs::write(builder.app.join("package.json"), "broken").unwrap();
    let plan = plan_source(&Folder(&builder.app), Some("echo 'a  b'; false; echo c")).unwrap();
    let expected =
        "==> run the build command\na  b\nThe build step \"run the build command\" failed.\n";
    assert_eq!(builder.run(&plan.script()).unwrap_err(), expected);
}
