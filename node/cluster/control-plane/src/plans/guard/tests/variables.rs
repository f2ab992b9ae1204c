//! Which missing inputs stop a deploy, and which only warn.

use rung_api::DataGuard;
use rung_bundle::Manifest;

use super::World;
use super::model::{App, Source};
use crate::plans::Executions;
use crate::plans::guard::check;

/// `words` has the web service's `VARIABLE=VALUE`, supplied `+INPUT`, unset `-INPUT`, writable
/// `/FILE`, and `legacy` for a release that recorded no inputs.
fn release(app: &App, words: &str, executions: &mut Executions) -> Manifest {
    let mut manifest = app.prepare(executions).unwrap().release.unwrap().manifest;
    let project = manifest.project.as_mut().unwrap();
    words.clone_into(&mut project.services.get_mut("s1").unwrap().sealed);
    let env = &mut executions.entry(words.to_owned()).or_default().env;
    let declared = project.declared.as_mut().unwrap();
    declared.inputs.clear();
    for word in words.split(' ') {
        if let Some((name, value)) = word.split_once('=') {
            env.insert(name.into(), value.into());
        } else if let Some(name) = word.strip_prefix(['+', '-']) {
            declared.inputs.insert(name.into(), word.starts_with('+'));
        } else if word.starts_with('/') {
            declared.writable_files.insert(("s1".into(), word.into()));
        }
    }
    project.declared.take_if(|_| words.contains("legacy"));
    manifest
}

/// The warnings, or the reason for the refusal.
fn outcome(old: &str, (app, new): (&App, &str), guard: &DataGuard) -> Result<String, String> {
    let World { mut machine, view, mut executions } = World::new(&App::new());
    let current = machine.state.apps.get_mut("shop").unwrap().releases.get_mut(&1).unwrap();
    current.manifest = release(&App::new(), old, &mut executions);
    let new = release(app, new, &mut executions);
    let result = check(&new, &executions, guard, &machine.state, &view);
    result.map(|it| it.join("\n")).map_err(|it| it.why)
}

#[test]
fn only_the_loss_of_a_supplied_secret_stops_a_deploy() {
    // The third column has the variable that reads the unset input, or `?` if that is unknown.
    for (old, new, reader, expected) in [
        ("+KEY KEY=a", "-KEY KEY=dev", "KEY", Err("KEY")),
        ("+KEY KEY=a", "-KEY KEY=dev", "?", Err("KEY")),
        ("+BILLING KEY=a", "-BILLING KEY=dev", "KEY", Err("BILLING")),
        ("+TOKEN ARGS=a", "-TOKEN ARGS=b", "ARGS", Err("TOKEN")),
        ("+./a.env KEY=a", "-./a.env", "?", Err("a.env")),
        ("+./a.env TAG=a", "-./a.env", "?", Ok("TAG")),
        ("+TAG TAG=a KEY=a", "-TAG TAG=b KEY=rotated", "TAG", Ok("TAG")),
        ("+DB URL=a://u:p@one", "-DB URL=a://u:p@two", "URL", Ok("DB")),
        ("+KEY KEY=dev", "-KEY KEY=dev", "KEY", Ok("KEY")),
        ("+KEY KEY=a", "KEY=dev", "?", Ok("KEY")),
        ("KEY=a", "", "?", Ok("KEY")),
        ("+TOKEN V=1", "-TOKEN V=2", "none", Ok("")),
        ("-KEY KEY=a", "-KEY KEY=edited", "KEY", Ok("")),
        ("legacy WORKERS=2", "-WORKERS WORKERS=3", "WORKERS", Ok("WORKERS")),
        ("legacy URL=a://u:p@b", "-PASS URL=a://u:dev@b", "URL", Ok("PASS")),
        ("", "/site.conf", "?", Ok("")),
        ("", "/state.json", "?", Err("state.json")),
    ] {
        let mut guard = DataGuard::default();
        if reader != "?" {
            let input = new.split(' ').find_map(|it| it.strip_prefix('-')).unwrap();
            let readers = guard.readers.entry(input.into()).or_default();
            readers.extend((reader != "none").then(|| ("s1".to_owned(), reader.to_owned())));
        }
        match (outcome(old, (&App::new(), new), &guard), expected) {
            (Ok(text), Ok(name)) | (Err(text), Err(name))
                if text.contains(name) && text.is_empty() == name.is_empty() => {}
            (found, _) => panic!("from {old:?} to {new:?}: {found:?}"),
        }
    }
}

#[test]
fn accepting_missing_secrets_does_not_accept_other_storage() {
    let (mut app, mut guard) =
        (App::new(), DataGuard { accept_missing_secrets: true, ..DataGuard::default() });
    assert!(outcome("+KEY KEY=a", (&app, "-KEY"), &guard).unwrap().contains("KEY"));
    app.services[1].mounts.insert("/app/a", Source::Bind(0));
    assert!(outcome("+KEY KEY=a", (&app, "-KEY"), &guard).unwrap_err().contains("would find"));
    guard = DataGuard::unstated();
    assert!(outcome("+KEY KEY=a", (&app, "-KEY"), &guard).unwrap().contains("would find"));
}
