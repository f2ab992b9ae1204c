//! The exec helper's views of images and of built releases, with and without root.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rung_test_support::skipped;
use serde_json::json;

const NOBODY: u32 = 65534;

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn missing_namespaces() -> Option<&'static str> {
    let probe = Command::new("unshare").args(["-Urm", "true"]).status();
    (!probe.is_ok_and(|status| status.success())).then_some("user namespaces are not available")
}

/// The private folders of one process. Its app's folder has this machine's `/bin/sh`.
struct Scene {
    base: tempfile::TempDir,
    app: PathBuf,
    user_namespace: bool,
    image: bool,
    workdir: &'static str,
    /// A command that prepares the surroundings and then executes its last argument.
    wrapper: Vec<&'static str>,
}

impl Scene {
    fn new(user_namespace: bool, image: bool) -> Self {
        let base = tempfile::tempdir().unwrap();
        fs::set_permissions(base.path(), fs::Permissions::from_mode(0o755)).unwrap();
        for folder in ["private/app", "private/home", "cache", "outside"] {
            fs::create_dir_all(base.path().join(folder)).unwrap();
        }
        let app = base.path().join("private/app");
        let libraries = Command::new("ldd").arg("/bin/sh").output().unwrap().stdout;
        let files = format!("/bin/sh {}", String::from_utf8(libraries).unwrap());
        for file in files.split_whitespace().filter_map(|word| word.strip_prefix('/')) {
            fs::create_dir_all(app.join(file).parent().unwrap()).unwrap();
            fs::copy(Path::new("/").join(file), app.join(file)).unwrap();
        }
        let workdir = if image { "/" } else { "/run/rung/app" };
        Self { base, app, user_namespace, image, workdir, wrapper: vec!["env"] }
    }

    /// Returns the exit status, and both output streams.
    fn run(&self, command: &str) -> (i32, String) {
        let user = (is_root() && !self.wrapper.contains(&"-Ur")).then_some((NOBODY, NOBODY));
        if user.is_some() {
            let mut chown = Command::new("chown");
            assert!(
                chown
                    .args(["-hR", "65534:65534"])
                    .arg(self.base.path())
                    .status()
                    .unwrap()
                    .success()
            );
        }
        if !self.user_namespace {
            fs::create_dir_all("/run/rung").unwrap();
        }
        let spec = json!({
            "parent": std::process::id(), "user": user, "dir": self.workdir, "command": command,
            "env": { "PATH": "/usr/bin:/bin" }, "open_files": 1024,
            "view": {
                "base": self.base.path(), "private": "private", "cache": "cache", "user_name": "shop",
                "user_namespace": self.user_namespace, "image": self.image,
            },
        });
        let mut child = Command::new(self.wrapper[0])
            .args(&self.wrapper[1..])
            .arg(env!("CARGO_BIN_EXE_rung-web-exec-helper"))
            .arg(rung_web::EXEC_ARGUMENT)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        writeln!(child.stdin.take().unwrap(), "{spec}").unwrap();
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    }
}

/// The values of `user_namespace` that this process can test.
fn modes() -> impl Iterator<Item = bool> {
    [true, false].into_iter().filter(|user_namespace| *user_namespace || is_root())
}

const CAPABILITIES: &str =
    "while read name value; do case $name in CapEff:) echo $value; esac; done < /proc/self/status";

#[test]
fn an_image_is_the_root_and_its_links_never_lead_the_setup_outside() {
    if skipped(missing_namespaces()) {
        return;
    }
    for user_namespace in modes() {
        let mut scene = Scene::new(user_namespace, true);
        let outside = scene.base.path().join("outside");
        let through_proc = format!("/proc/{}/root{}", std::process::id(), outside.display());
        for name in ["proc", "dev", "sys", "run"] {
            symlink(&outside, scene.app.join(name)).unwrap();
        }
        for name in ["etc", "tmp", "work"] {
            symlink(&through_proc, scene.app.join(name)).unwrap();
        }
        let script = format!(
            "set -e; test ! -e {}; echo /dev/*; : > /dev/shm/a > /tmp/a > /run/rung/home/tmp/a \
             > /dev/null 3<> /dev/ptmx; read line < /etc/passwd; echo ${{line%%:*}} > /dev/stdout; \
             while read _ path _ flags _; do case $path in /sys) echo ${{flags%%,*}}; esac; done \
             < /proc/mounts; {CAPABILITIES}",
            outside.display()
        );
        let devices = "fd full null ptmx pts random shm stderr stdin stdout tty urandom zero";
        let devices = devices.replace(' ', " /dev/");
        assert_eq!(scene.run(&script), (0, format!("/dev/{devices}\nshop\nro\n{:016}\n", 0)));
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);

        scene.workdir = "/work";
        let (status, output) = scene.run("true");
        assert!(status == 126 && output.contains("cannot enter /work"), "{output}");
    }
}

#[test]
fn an_image_without_a_shell_runs_only_plain_commands() {
    if skipped(missing_namespaces()) {
        return;
    }
    let scene = Scene::new(true, true);
    fs::rename(scene.app.join("bin/sh"), scene.app.join("bin/program")).unwrap();
    assert_eq!(scene.run("exec program -c 'echo $0' 'a b'"), (0, "a b\n".to_owned()));
    let (status, output) = scene.run("program $PORT");
    assert!(status == 127 && output.contains("the image has no /bin/sh"), "{output}");
}

#[test]
fn without_root_a_built_release_is_at_the_same_path_and_run_stays_visible() {
    if skipped(missing_namespaces()) {
        return;
    }
    let mut scene = Scene::new(true, false);
    let script = format!("pwd; : > /run/rung/cache/a; {CAPABILITIES}");
    assert_eq!(scene.run(&script), (0, format!("/run/rung/app\n{:016}\n", 0)));
    assert!(scene.base.path().join("cache/a").exists());
    if is_root() {
        let without_rung = "mount -t tmpfs -o mode=755 none /run && cd /run && mkdir dir && \
            mount -t tmpfs none dir && echo 1 > dir/a && echo 2 > file && ln -s dir/a link && \
            exec \"$0\" \"$@\"";
        scene.wrapper = vec!["unshare", "-m", "sh", "-c", without_rung];
        let seen = scene.run("pwd; id -u; cat /run/link /run/file");
        assert_eq!(seen, (0, format!("/run/rung/app\n{NOBODY}\n1\n2\n")));
    }

    // The limit applies only inside the wrapper's own namespace.
    let forbid = "echo 0 > /proc/sys/user/max_user_namespaces && exec \"$0\" \"$@\"";
    scene.wrapper = vec!["unshare", "-Ur", "sh", "-c", forbid];
    let (status, output) = scene.run("true");
    assert!(status == 126 && output.contains("need root or a user namespace"), "{output}");
}
