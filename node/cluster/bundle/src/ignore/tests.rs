use super::*;

fn list(text: &str) -> IgnoreList {
    IgnoreList::new(text).unwrap()
}

#[test]
fn names_match_at_any_depth_and_anchored_patterns_only_at_the_top() {
    let list = list("# notes\n*.log\n/build/\ntests/data?\nnode_modules/\n");
    for (path, is_directory, ignored) in [
        ("a.log", false, true),
        ("deep/er/a.log", false, true),
        ("build", true, true),
        ("build", false, false),
        ("sub/build", true, false),
        ("tests/data1", false, true),
        ("tests/data12", false, false),
        ("x/tests/data1", false, false),
        ("x/node_modules", true, true),
        (".git", true, true),
        ("sub/.git", false, true),
        ("x/__pycache__", true, true),
        ("a.logs", false, false),
    ] {
        assert_eq!(list.matches(path, is_directory), ignored, "{path}");
    }
}

/// What a line leaves out, and what it does not.
#[test]
fn a_line_means_what_its_writer_meant() {
    for (line, out, kept) in [
        ("key.pem", "key.pem", "key.pem.txt"),
        ("key.pem ", "key.pem", "key"),
        ("  key.pem\t", "a/key.pem", "a/key"),
        ("./key.pem", "key.pem", "a/key.pem"),
        ("/key.pem", "key.pem", "a/key.pem"),
        ("conf\\key.pem", "conf/key.pem", "key.pem"),
        ("\"key.pem\"", "key.pem", "key"),
        ("key.pem # of the old site", "key.pem", "key"),
        ("**/key.pem", "a/b/key.pem", "a/b/key"),
        ("**/key.pem", "key.pem", "key"),
        ("conf/**", "conf/a/b", "conf"),
        ("conf/**/key.pem", "conf/key.pem", "key.pem"),
        ("conf/**/key.pem", "conf/a/b/key.pem", "a/key.pem"),
        ("a//b", "a/b", "b"),
        ("key[0-9].pem", "key7.pem", "keyx.pem"),
        ("key[!0-9].pem", "keyx.pem", "key7.pem"),
        ("key[]a-].pem", "key].pem", "keyb.pem"),
        ("\\#key", "#key", "key"),
        ("\\!key", "!key", "key"),
        ("key\\ ", "key ", "key"),
        ("{{app}}/key", "{{app}}/key", "app/key"),
        ("{a,b}", "{a,b}", "a"),
        ("'key '", "key ", "key"),
        ("key.", "a/key.", "key"),
        ("*.", "a/key.", "key"),
        ("key[\\]\\-]", "key]", "key\\"),
        ("key[z-a0]", "key0", "keyb"),
        ("a[!x]b", "a-b", "a/b"),
        ("cl?.pem", "clé.pem", "cl.pem"),
        ("[Éé]té", "Été", "ete"),
        ("a#b", "a#b", "a"),
        ("\u{e9}t\u{e9}.*", "été.txt", "ete.txt"),
    ] {
        let list = list(line);
        assert!(list.matches(out, false), "{line:?} leaves out {out}");
        assert!(!list.matches(kept, false), "{line:?} keeps {kept}");
    }
}

#[test]
fn the_last_line_that_matches_decides() {
    let list = list("*\n!*.py\n!static/\nold.py\n!.git\n");
    for (path, is_directory, ignored) in [
        ("notes.txt", false, true),
        ("app.py", false, false),
        ("old.py", false, true),
        ("static", true, false),
        ("rung.toml", false, false),
        ("a/rung.toml", false, true),
        (".git", true, true),
    ] {
        assert_eq!(list.matches(path, is_directory), ignored, "{path}");
    }
}

#[test]
fn what_can_match_nothing_is_an_error_with_its_line() {
    for (text, line) in [
        ("a\n!", "line 2"),
        ("../a", "line 1"),
        ("\n\nkey[12", "line 3"),
        ("/", "line 1"),
        (".", "line 1"),
        ("[[:alpha:]]", "line 1"),
    ] {
        let error = IgnoreList::new(text).unwrap_err();
        assert!(error.contains(line), "{error}");
    }
}

#[test]
fn many_stars_do_not_take_long() {
    assert!(!list(&"*a".repeat(40)).matches(&"a".repeat(39), false));
    assert!(list(&"*a".repeat(40)).matches(&"a".repeat(200), false));
    assert!(!list(&format!("{}b", "**/a/".repeat(30))).matches(&["a"; 60].join("/"), false));
}

proptest::proptest! {
    #[test]
    fn every_normalized_line_compiles(line in "[a-bé*?!/\\\\#. \\[\\]\"'{},^-]{0,30}", path in "[a-b/.]{1,20}") {
        if let Ok(Some(glob)) = normalize(&line) {
            Patterns::new(&[glob]).unwrap().verdict(&path, true);
        }
    }
}
