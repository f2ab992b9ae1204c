//! Selection, reuse and retries, with a stand-in for micromamba. A cluster test uses the real one.

use super::*;

/// Has Node.js 16 and 90. Its npm runs the file `build` for `npm run`.
const MICROMAMBA: &str = r#"#!/bin/sh
while [ "$1" != --prefix ]; do shift; done
[ ! -e "$HOME/offline" ] || { echo "Could not resolve host"; exit 1; }
case $3 in *" 16."* | *"=16.0.0,"*) v=16.1.0 ;; *"=90.0.0,"*) v=90.1.0 ;; *) echo "Could not solve"; exit 1 ;; esac
mkdir -p "$2/bin" "$2/conda-meta" && cd "$2" && : >"conda-meta/nodejs-$v-0.json"
printf '#!/bin/sh\necho v%s' $v >bin/node
printf '#!/bin/sh\nif [ $1 = run ]; then sh build; else echo 10.0.0; fi' >bin/npm
chmod +x bin/*
"#;

const APP: Files = &[("package.json", r#"{"scripts": {"build": "sh build"}}"#), ("build", "")];

/// A node with Node.js 90.
fn builder() -> Builder {
    let mut builder = Builder::with(&[]).unwrap();
    fs::write(builder.root.path().join("home/script"), MICROMAMBA).unwrap();
    // A shell makes the executable, because a file that this process has written may still be
    // open in the child of another test.
    builder.run("sh ~/script --prefix ~ =90.0.0, && install ~/script ~/bin/micromamba").unwrap();
    builder.prelude = "RUNG_RUNTIME=$PWD/.rung-runtime; PATH=$RUNG_RUNTIME/bin:~/bin:$PATH".into();
    builder
}

#[test]
fn a_runtime_is_installed_once_and_removed_when_the_version_of_the_node_fits() {
    let builder = builder();
    let layer = || layer::fingerprint(&builder.app, Part::Runtime, &Limits::default()).unwrap();
    builder.build(APP, &[]).unwrap();
    assert!(!builder.app.join(RUNTIME_DIR).exists());

    let exact = [("package.json", r#"{"engines": {"node": "16.0.7"}}"#)];
    let output = builder.build(APP, &exact).unwrap();
    assert!(output.contains("16.0.7 (package.json) is not available; using 16.1.0"), "{output}");
    builder.prints("node; touch ~/offline", "v16.1.0");
    let first = layer();
    builder.rebuild(APP, &exact);
    assert_eq!(layer(), first);

    builder.build(APP, &[]).unwrap();
    builder.prints("node; ls $RUNG_RUNTIME", "v90.1.0\nbin");
    let output = builder.build(APP, &exact).unwrap_err();
    for part in ["resolve host", "this node has 90.1.0", "conda-forge failed", "Install that"] {
        assert!(output.contains(part), "{output}");
    }
}

#[test]
fn only_a_new_app_without_a_pin_is_retried_with_an_older_version() {
    let mut builder = builder();
    let old = ("build", "node | grep v16 || { echo ERR_OSSL_EVP_UNSUPPORTED; exit 1; }");
    assert!(!builder.build(APP, &[old]).unwrap_err().contains("retrying"));
    builder.prelude += "; RUNG_FIRST_BUILD=1";
    assert!(!builder.build(APP, &[old, (".nvmrc", "90")]).unwrap_err().contains("retrying"));

    let broken = ("build", "echo ERR_OSSL_EVP_UNSUPPORTED $(node); exit 1");
    let output = builder.build(APP, &[broken]).unwrap_err();
    assert!(output.ends_with("v90.1.0\nThe build step \"npm run build\" failed.\n"), "{output}");

    assert!(builder.build(APP, &[old]).unwrap().contains("90.1.0; retrying with 16"));
    assert!(!builder.build(APP, &[old]).unwrap().contains("retrying"));
}

#[test]
fn a_custom_command_gets_runtimes_unless_the_app_was_deployed_without_them() {
    let builder = builder();
    builder.run("echo {} >package.json; echo 16 >.nvmrc").unwrap();
    let script = plan_source(&Folder(&builder.app), Some("node")).unwrap().script();
    for (is_first, expected) in [("", "v90.1.0\n"), ("1", "v16.1.0\n"), ("", "v16.1.0\n")] {
        let output = builder.run(&format!("RUNG_FIRST_BUILD={is_first}\n{script}")).unwrap();
        assert!(output.ends_with(expected), "{output}");
    }
}

#[test]
fn data_directories_exist_and_a_site_must_have_its_page() {
    let builder = builder();
    let manifest = "files.dirs = ['a b']\nstatic = { dir = 'dist', fallback = 'index.html' }";
    let files = [("rung.toml", manifest), ("build", "touch 'a b/index.html'")];
    let output = builder.build(APP, &files).unwrap_err();
    assert!(output.contains("did not create dist/index.html"), "{output}");
    assert!(output.contains("Pages: ./a b/index.html"), "{output}");
}

#[test]
fn a_deployed_app_keeps_its_builders_and_its_runtime_until_it_changes_them() {
    let builder = builder();
    let package = ("package.json", r#"{"dependencies": {"react-scripts": "3"}}"#);
    builder.run("touch package.json pom.xml Pipfile; echo \"tools.node='16'\" >mise.toml").unwrap();
    for (pin, expected) in [("16", "v90.1.0"), ("16", "v90.1.0"), ("16.1", "v16.1.0")] {
        let mise = format!("tools.node = '{pin}'");
        let output =
            builder.redeploy(&[package, ("pom.xml", pin), ("Pipfile", ""), ("mise.toml", &mise)]);
        assert!(output.contains("Ignoring pom.xml") && !output.contains("Python"), "{output}");
        builder.prints("node", expected);
    }
}
