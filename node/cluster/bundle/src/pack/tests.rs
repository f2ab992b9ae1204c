use std::os::unix::fs::{PermissionsExt, symlink};

use super::*;
use crate::{inspect, unpack};

const MANIFEST: &str = "name = \"a\"\ndomain = \"a.test\"\n[web]\ncommand = \"./run\"\n";

fn folder() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    fs::write(at("rung.toml"), MANIFEST).unwrap();
    fs::write(at("run"), "#!/bin/sh\n").unwrap();
    fs::set_permissions(at("run"), fs::Permissions::from_mode(0o4750)).unwrap();
    let deep = format!("static/{}/{}", "d".repeat(120), "e".repeat(120));
    fs::create_dir_all(at(&deep)).unwrap();
    fs::write(at(&deep).join("page.html"), "<p>").unwrap();
    symlink("../run", at("static/link")).unwrap();
    symlink(format!("static/{}", "d".repeat(120)), at("long")).unwrap();
    dir
}

fn names(folder: &Path) -> Vec<String> {
    let (_, bytes) = pack_to_vec(folder, &Limits::default()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("x");
    unpack(bytes.as_slice(), &target, &Limits::default()).unwrap();
    let mut found = Vec::new();
    collect(&target, "", &IgnoreList::new("").unwrap(), &mut None, &Limits::default(), &mut found)
        .unwrap();
    let mut names: Vec<String> = found.into_iter().map(|found| found.path).collect();
    names.sort();
    names
}

#[test]
fn a_static_site_must_be_in_the_bundle() {
    let folder = folder();
    let missing = |keys: &str| {
        fs::write(folder.path().join("rung.toml"), format!("{MANIFEST}[static]\n{keys}")).unwrap();
        matches!(pack_to_vec(folder.path(), &Limits::default()), Err(PackError::StaticMissing(_)))
    };
    assert!(missing("dir = 'dist'\npath = '/'"));
    assert!(missing("dir = 'static'\nfallback = 'index.html'"));
    assert!(!missing("dir = 'static'\npath = '/'"));
    assert!(!missing("dir = 'dist'"));
}

#[test]
fn what_is_packed_unpacks_the_same() {
    let folder = folder();
    let (packed, bytes) = pack_to_vec(folder.path(), &Limits::default()).unwrap();
    assert_eq!(packed.bytes, bytes.len() as u64);
    assert_eq!(packed.digest.0, *blake3::hash(&bytes).as_bytes());
    let summary = inspect(bytes.as_slice(), &Limits::default()).unwrap();
    assert_eq!(summary.manifest.as_ref(), Some(&packed.manifest));
    assert_eq!(summary.entries, packed.entries);
    let out = tempfile::tempdir().unwrap();
    let target = out.path().join("app");
    unpack(bytes.as_slice(), &target, &Limits::default()).unwrap();
    assert_eq!(fs::read_to_string(target.join("static/link")).unwrap(), "#!/bin/sh\n");
    let deep = target.join("long").join("e".repeat(120)).join("page.html");
    assert_eq!(fs::read_to_string(deep).unwrap(), "<p>");
    let mode = fs::metadata(target.join("run")).unwrap().permissions().mode();
    assert_eq!(mode & 0o7777, 0o700);
}

#[test]
fn the_same_files_give_the_same_bytes() {
    let (first, second) = (folder(), folder());
    let pack = |folder: &tempfile::TempDir| pack_to_vec(folder.path(), &Limits::default()).unwrap();
    let before = pack(&first);
    assert_eq!(before, pack(&second));
    fs::write(second.path().join("run"), "#!/bin/sh\n\n").unwrap();
    assert_ne!(before.0.digest, pack(&second).0.digest);
}

#[test]
fn what_does_not_belong_in_a_bundle_is_left_out() {
    let folder = folder();
    let at = |name: &str| folder.path().join(name);
    for dir in [".git", "target", "cache", "keep/target", "__pycache__"] {
        fs::create_dir_all(at(dir)).unwrap();
        fs::write(at(dir).join("x"), "").unwrap();
    }
    fs::write(at("Cargo.toml"), "").unwrap();
    fs::write(at("cache/CACHEDIR.TAG"), "").unwrap();
    fs::write(at("notes.log"), "").unwrap();
    fs::write(at(".rungignore"), "*.log\n").unwrap();
    let names = names(folder.path());
    for gone in [".git", "target", "cache", "__pycache__", "notes.log", ".rungignore"] {
        assert!(!names.iter().any(|name| name == gone), "{gone}: {names:?}");
    }
    assert!(names.iter().any(|name| name == "keep/target/x"), "{names:?}");
}

#[test]
fn a_folder_that_a_node_would_refuse_is_refused_here() {
    let error = |change: &dyn Fn(&Path)| {
        let folder = folder();
        change(folder.path());
        pack_to_vec(folder.path(), &Limits::default()).expect_err("must be refused").to_string()
    };
    assert!(error(&|dir| fs::remove_file(dir.join("rung.toml")).unwrap()).contains("no rung.toml"));
    assert!(error(&|dir| fs::write(dir.join("rung.toml"), "x = 1").unwrap()).contains("line 1"));
    assert!(error(&|dir| symlink("/etc", dir.join("out")).unwrap()).contains("may lead outside"));
    assert!(error(&|dir| symlink("../x", dir.join("out")).unwrap()).contains("may lead outside"));
    assert!(error(&|dir| fs::write(dir.join("a\nb"), "").unwrap()).contains("control"));
    assert!(error(&|dir| fs::write(dir.join(".rungignore"), "[a").unwrap()).contains("line 1"));
    assert!(
        error(&|dir| drop(std::os::unix::net::UnixListener::bind(dir.join("s")).unwrap()))
            .contains("neither a file")
    );
}

#[test]
fn a_folder_from_windows_is_packed_as_it_is_meant() {
    let folder = folder();
    let at = |name: &str| folder.path().join(name);
    let plain = pack_to_vec(folder.path(), &Limits::default()).unwrap().0.manifest;
    let forms: [fn(String) -> Vec<u8>; 3] = [
        String::into_bytes,
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for form in forms {
        let rungignore = format!("a.secret\n{}\n", ignore::INCLUDE_GITIGNORE);
        for (name, text) in [
            ("rung.toml", MANIFEST),
            (".rungignore", &rungignore),
            (".gitignore", "é.secret\nc.secret\n"),
            ("a.secret", ""),
            ("é.secret", ""),
            ("c.secret", ""),
        ] {
            fs::write(at(name), form(format!("\u{feff}{}", text.replace('\n', "\r\n")))).unwrap();
        }
        let (packed, bytes) = pack_to_vec(folder.path(), &Limits::default()).unwrap();
        assert_eq!(packed.manifest, plain);
        assert_eq!(inspect(bytes.as_slice(), &Limits::default()).unwrap().manifest.unwrap(), plain);
        assert!(!names(folder.path()).iter().any(|name| name.ends_with(".secret")));
    }
    fs::write(at("run"), "#!/bin/sh\r\n").unwrap();
    let error = pack_to_vec(folder.path(), &Limits::default()).unwrap_err().to_string();
    assert!(error.contains("./run") && error.contains("Windows line endings"), "{error}");
}

#[test]
fn rules_that_cannot_be_decoded_stop_the_deploy() {
    let pack = |name: &str, bytes: &[u8]| {
        let app = tempfile::tempdir().unwrap();
        let at = |name: &str| app.path().join(name);
        fs::create_dir_all(at("public/admin")).unwrap();
        fs::write(at("rung.toml"), "name = 'a'\ndomain = 'a.test'\nweb.document_root = 'public'")
            .unwrap();
        fs::write(at(".rungignore"), ignore::INCLUDE_GITIGNORE).unwrap();
        fs::write(at(name), bytes).unwrap();
        pack_to_vec(app.path(), &Limits::default()).map(|it| it.0.warnings)
    };
    let stops = |name: &str, bytes: &[u8], cause: &str| {
        let error = pack(name, bytes).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(cause), "{error}");
    };
    let (appended_utf16, latin1) = (b"a\nb\0\r\0\n\0", b"a\n# f\xfcr\n");
    for name in [".rungignore", ".gitignore", "public/.gitignore"] {
        stops(name, appended_utf16, "line 2: it has a zero byte");
        stops(name, latin1, "line 2: it is not UTF-8");
    }
    for name in ["public/.htaccess", "public/admin/.htaccess", "rung_settings.py"] {
        stops(name, appended_utf16, "line 2: it has a zero byte");
        stops(name, b"\xff\xfea\0b", "line 1: it is not valid UTF-16");
    }
    assert!(pack(".htaccess", appended_utf16).unwrap().is_empty(), "it is not served");
    assert!(pack("public/.htaccess", latin1).unwrap()[0].contains("line 2: it is not UTF-8"));
    stops("public/.htaccess", b"# f\xfcr\n<If \"a && b\">\nDeny from all", "denies access");
}

#[test]
fn a_virtual_environment_that_cannot_travel_is_explained() {
    let folder = folder();
    let bin = folder.path().join("env/bin");
    fs::create_dir_all(&bin).unwrap();
    fs::write(folder.path().join("env/pyvenv.cfg"), "home = /usr/bin\n").unwrap();
    fs::write(bin.join("python"), "a copy").unwrap();
    pack_to_vec(folder.path(), &Limits::default()).unwrap();
    symlink("/usr/bin/python3", bin.join("python3")).unwrap();
    let error = pack_to_vec(folder.path(), &Limits::default()).unwrap_err().to_string();
    for part in ["env is a Python virtual environment", "bin/python3", "--copies", ".rungignore"] {
        assert!(error.contains(part), "{part}: {error}");
    }
}

#[test]
fn limits_hold_when_packing() {
    let folder = folder();
    let pack = |limits: Limits| pack_to_vec(folder.path(), &limits).expect_err("must be refused");
    let error = pack(Limits { entries: 2, ..Limits::default() }).to_string();
    assert!(error.contains("2 entries"), "{error}");
    let error = pack(Limits { decompressed: 100, ..Limits::default() }).to_string();
    assert!(error.contains("100 bytes"), "{error}");
    let error = pack(Limits { compressed: 10, ..Limits::default() }).to_string();
    assert!(error.contains("10 compressed bytes"), "{error}");
}

#[test]
fn an_included_gitignore_packs_what_git_lists() {
    let repository = tempfile::tempdir().unwrap();
    let app = repository.path().join("app");
    let write = |path: &str, text: &str| {
        fs::create_dir_all(app.join(path).parent().unwrap()).unwrap();
        fs::write(app.join(path), text).unwrap();
    };
    let git = |arguments: &str| {
        let mut git = std::process::Command::new("git");
        git.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        let output = git.args(arguments.split(' ')).current_dir(&app).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let files = || names(&app).into_iter().filter(|it| app.join(it).is_file()).collect::<Vec<_>>();
    for path in
        "dump.sql key db/schema.sql db/old.sql db/key dist/a/kept dist/a/new dist/b".split(' ')
    {
        write(path, "");
    }
    write("rung.toml", MANIFEST);
    write("../.gitignore", "*.sql\n/app/key\n.rungignore\n");
    write(".gitignore", "\u{feff}dist/\r\n[\r\n../x\r\n");
    write("db/.gitignore", "!/schema.sql\n");
    git("init -q ..");
    git("add -f dist/a/kept");
    for path in ["notes/a", "new/a.pem", "new/b.txt", "logs/a.pem"] {
        write(path, "");
    }
    write("../.git/info/exclude", "notes/\n");
    write("../.git/own", "*.pem\n");
    git(&format!("config core.excludesFile {}/.git/own", repository.path().display()));
    assert!(files().contains(&"dump.sql".into()), "existing apps are packed as before");

    write(".rungignore", ignore::INCLUDE_GITIGNORE);
    let listed = git("ls-files --cached --others --exclude-standard");
    let mut listed: Vec<_> = listed.lines().collect();
    listed.sort_unstable();
    assert_eq!(files(), listed);
    write(".rungignore", &format!("{}\n!/dist", ignore::INCLUDE_GITIGNORE));
    assert!(files().contains(&"dist/a/new".into()) && names(&app).contains(&"logs".into()));

    write("../.git/index", "damaged");
    assert!(!files().contains(&"notes/a".into()));
    assert!(pack_to_vec(&app, &Limits::default()).unwrap().0.warnings[0].contains("Git failed"));
}

#[test]
fn private_files_that_become_public_get_a_warning() {
    let app = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("rung.toml", "name = 'a'\ndomain = 'a.test'\nstatic.dir = '.'"),
        (".htaccess", "Deny from all"),
        ("a.SQL.gz", ""),
        ("a.sql.js", ""),
    ] {
        fs::write(app.path().join(name), text).unwrap();
    }
    let warnings = pack_to_vec(app.path(), &Limits::default()).unwrap().0.warnings;
    let paths: Vec<_> = warnings.iter().filter_map(|it| it.split(' ').next()).collect();
    assert_eq!(paths, ["a.SQL.gz"]);
}

#[test]
fn a_file_that_defeats_a_guard_stops_the_deploy() {
    let error = |name: &str, text: &str| {
        let app = tempfile::tempdir().unwrap();
        fs::create_dir_all(app.path().join("public/admin")).unwrap();
        let manifest = "name = 'a'\ndomain = 'a.test'\nweb.document_root = 'public'";
        fs::write(app.path().join("rung.toml"), manifest).unwrap();
        fs::write(app.path().join(name), text).unwrap();
        pack_to_vec(app.path(), &Limits::default()).err().map(|it| it.to_string())
    };
    let middleware = "MIDDLEWARE = [*MIDDLEWARE, \"rung_settings.serve_media\"]";
    assert!(error("rung_settings.py", middleware).unwrap().contains("publishes every upload"));
    assert_eq!(error("rung_settings.py", &format!("def serve_media(): ...\n# {middleware}")), None);

    let denial = "Options -Indexes\n<If \"! -R '10.0.0.0/8'\">\nRequire all denied\n</If>";
    assert!(error("public/.htaccess", denial).unwrap().starts_with("public/.htaccess, line 2:"));
    assert_eq!([error("public/admin/.htaccess", denial), error(".htaccess", denial)], [None, None]);
    let header = denial.replace("Require all denied", "Header set A b");
    assert_eq!(error("public/.htaccess", &header), None);
}
