use std::collections::BTreeMap;

use rung_bundle::build::Source;

use super::*;

/// Each case has `== PATH` sections and `>` lines, whose text must occur in the result. The text of
/// a `>!` line must not. The files are read with a BOM and CRLF, and the YAML also as UTF-16.
#[test]
fn each_project_is_resolved_or_refused() {
    let mut failures = Vec::new();
    for case in include_str!("cases.txt").trim_end().split("\n\n") {
        let (input, expected) = case.split_once("\n>").unwrap();
        let files = input.split("\n== ").skip(1).map(|it| it.split_once('\n').unwrap());
        let files: Vec<_> =
            files.map(|it| (it.0, format!("\u{feff}{}", it.1.replace('\n', "\r\n")))).collect();
        let [output, from_utf16] = [false, true].map(|is_utf16| {
            let encode = |(name, text): &(&str, String)| match is_utf16 && name.ends_with("ml") {
                true => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                false => text.clone().into_bytes(),
            };
            let contents: Vec<Vec<u8>> = files.iter().map(encode).collect();
            let files: BTreeMap<_, _> =
                files.iter().map(|it| it.0).zip(contents.iter().map(Vec::as_slice)).collect();
            read(&files).map_or_else(|it| it.to_string(), |(text, it)| text + &json(&it))
        });
        assert_eq!(from_utf16, output);
        let wrong = expected
            .split("\n>")
            .filter(|it| output.contains(it[1..].trim()) == it.starts_with('!'));
        failures.extend(wrong.map(|line| format!("failed: {line}\n{output}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Without a `rung.toml`, uses the one that `ctl init` would write.
fn read(source: &dyn Source) -> Result<(String, Resolved), Error> {
    let input =
        Input { source, folder: "/src/Shop".into(), shell: BTreeMap::new(), env_file: None };
    let settings = Settings { files: compose_files(&input)?.0, ..Settings::default() };
    let text = source
        .text("rung.toml")?
        .map_or_else(|| manifest(&input, &settings, "shop", "shop.org"), Ok)?;
    let settings = Settings::take(&mut text.parse().unwrap())?.unwrap();
    Ok((text, resolve(&input, &settings)?))
}

fn json(project: &Resolved) -> String {
    serde_json::to_string(project).unwrap()
}

#[test]
fn neither_the_manifest_nor_the_plan_has_a_secret() {
    let compose = "secrets: {s: {environment: A}}\nservices:\n db: {image: redis, command: --requirepass $A}\n \
        web: {build: {args: [A], secrets: [s]}, env_file: .env, command: x $A, secrets: [s], healthcheck: {test: $A}}";
    let files = BTreeMap::from([("compose.yml", compose.as_bytes()), (".env", b"A=made-up")]);
    let (manifest, mut project) = read(&files).unwrap();
    assert_eq!(json(&project).matches("made-up").count(), 6);
    project.hide_secrets();
    assert!(!(manifest + &json(&project)).contains("made-up"));
}

#[test]
fn aliases_and_variables_cannot_exhaust_memory() {
    let aliases: String = (0..60).map(|n| format!("a{0}: &a{0} [*a{n}, *a{n}]\n", n + 1)).collect();
    let (aliases, variables) = (format!("a0: &a0 x\n{aliases}"), "A=x$A$A\n".repeat(60));
    for (path, text) in
        [("compose.yml", aliases), (".env", variables), ("compose.yml", "[".repeat(99))]
    {
        let files = BTreeMap::from([("compose.yml", "{}".as_bytes()), (path, text.as_bytes())]);
        assert!(read(&files).is_err_and(|it| it.to_string().contains("too ")), "{path}");
    }
}

#[test]
fn variables_are_traced_to_the_active_services_that_read_them() {
    let compose = "secrets: {s: {environment: SIGNING}}\nservices:\n \
        tests: {image: t, profiles: [t], environment: {A: $CI_TOKEN, B: $TEST_KEY}}\n \
        web: {image: 'w:$TAG', command: x $FLAG, env_file: ['${FILE:-a.env}', b.env], secrets: [s],\n  \
        environment: {KEY: $BILLING, URL: 'a://u:${PASS:-dev}@$TAG'}}";
    let files = BTreeMap::from([
        ("compose.yml", compose.as_bytes()),
        (".env", b"TAG=v1\nBILLING=a\nTEST_KEY=b\nUNUSED_KEY=c\nSIGNING=d"),
        ("a.env", b"LOG_LEVEL=info"),
        ("b.env", b"SECRET=e"),
    ]);
    let input =
        Input { source: &files, folder: "/a".into(), shell: BTreeMap::new(), env_file: None };
    let settings = Settings { files: vec!["compose.yml".into()], ..Settings::default() };
    let project = resolve(&input, &settings).unwrap();
    assert_eq!(
        format!("{:?}", project.readers_of_unset(&input, &settings)),
        r#"{"CI_TOKEN": {}, "FLAG": {("web", "")}, "PASS": {("web", "URL")}}"#
    );
    assert_eq!(
        format!("{:?}", project.secrets_by_file(&input, &settings)),
        r#"{".env": {"BILLING", "s"}, "a.env": {}, "b.env": {"SECRET"}}"#
    );
}
