use super::*;

/// Each case has `== PATH` sections and `>` lines, whose text must occur in the result. The text of
/// a `>!` line must not. The files are read with a BOM and CRLF.
#[test]
fn each_project_gets_its_manifests() {
    let mut failures = Vec::new();
    for case in include_str!("cases.txt").trim_end().split("\n\n") {
        let (input, expected) = case.split_once("\n>").unwrap();
        let files = input.split("\n== ").skip(1).map(|it| it.split_once('\n').unwrap());
        let files: Vec<_> =
            files.map(|it| (it.0, format!("\u{feff}{}", it.1.replace('\n', "\r\n")))).collect();
        let files: BTreeMap<_, _> = files.iter().map(|it| (it.0, it.1.as_bytes())).collect();
        let options = Options {
            name: "shop".into(),
            domain: "shop.org".into(),
            has_engine: !case.starts_with("# Without an engine"),
            detected: Some(Table::new()),
            ..Options::default()
        };
        let output = translate(&files, &options)
            .map_or_else(|it| it.to_string(), |it| describe(&it.unwrap()));
        let wrong = expected
            .split("\n>")
            .filter(|it| output.contains(it[1..].trim()) == it.starts_with('!'));
        failures.extend(wrong.map(|line| format!("failed: {line}\n{output}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn describe(out: &Translation) -> String {
    let (order, texts): (Vec<_>, String) =
        out.manifests.iter().map(|it| (&it.0, render(&it.1))).unzip();
    format!("{:?} {order:?} {:?}\n{}\n{texts}", out.files, out.services, out.notes.join("\n"))
}

#[test]
fn aliases_and_variables_cannot_exhaust_memory() {
    let aliases: String = (0..60).map(|n| format!("a{0}: &a{0} [*a{n}, *a{n}]\n", n + 1)).collect();
    let (aliases, variables) = (format!("a0: &a0 x\n{aliases}"), "A=x$A$A\n".repeat(60));
    for (path, text) in
        [("compose.yml", aliases), (".env", variables), ("compose.yml", "[".repeat(99))]
    {
        let files = BTreeMap::from([("compose.yml", "{}".as_bytes()), (path, text.as_bytes())]);
        assert!(translate(&files, &Options::default()).is_err(), "{path}");
    }
}
