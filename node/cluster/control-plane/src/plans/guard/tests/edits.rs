//! Random edits, judged by a model that knows which service is which.
//!
//! The model follows Compose: a file is identified by its volume's name and its path in that volume.
//! A second view shows where a node would put the same file under the planned manifest.

use std::collections::BTreeMap;

use proptest::prelude::*;
use rung_bundle::Manifest;
use rung_proto::Code;

use super::World;
use super::model::{App, Kind, Service, Source};
use crate::plans::Executions;
use crate::samples::{Applies, Random};
use crate::state::command::Command;

/// Each service writes a file into each of these. An inner directory follows its parent.
const DIRS: [&str; 4] = ["/app/a", "/app/a/inner", "/app/b", "/data"];

/// The identity of the file in a directory, if it is persistent.
fn file(app: &App, service: &Service, dir: &str) -> Option<String> {
    if service.is_store {
        return (dir == "/data").then(|| "redis".to_owned());
    }
    let is_dropped = |source: &Source| app.kind == Kind::Project && *source == Source::Unsupported;
    let (target, source) =
        service.mounts.iter().rfind(|it| dir.starts_with(*it.0) && !is_dropped(it.1))?;
    let volume = match (app.kind, *source) {
        (Kind::Project, Source::Named(index)) => match &app.volumes[index] {
            (_, Some(name)) => name.clone(),
            (key, None) => format!("shop_{key}"),
        },
        (Kind::Project, Source::Bind(number)) => format!("./{number}"),
        (Kind::Project, Source::Anonymous) => format!("{} at {target}:", service.name),
        (Kind::Project, _) => return None,
        (kind, Source::Other) => format!("{kind:?} bucket {target}"),
        (kind, _) => format!("{kind:?} volume {target}"),
    };
    Some(volume + &dir[target.len()..])
}

/// The path of that file in a project's volume.
fn stored(manifest: &Manifest, executions: &Executions, name: &str, dir: &str) -> Option<String> {
    let service = manifest.project.as_ref()?.services.get(name)?;
    let mounts = &executions[&service.sealed].options.mounts;
    let mount = mounts.iter().rfind(|it| dir.starts_with(&it.target))?;
    Some(service.volume_of(mount)?.clone() + &dir[mount.target.len()..])
}

fn loses_a_file(old: &App, new: &App) -> bool {
    old.services.iter().any(|before| {
        let Some(after) = new.services.iter().find(|it| it.id == before.id) else { return false };
        DIRS.iter()
            .any(|dir| file(old, before, dir).is_some_and(|it| Some(it) != file(new, after, dir)))
    })
}

/// Makes one edit. `number` has not been used in any name.
fn edit(app: &mut App, number: u8, random: &mut Random) {
    let named = Source::Named(random.between(0, app.volumes.len() as u64 - 1) as usize);
    let bind = Source::Bind(random.pick(&[0, 1]));
    let source = random.pick(&[
        named,
        named,
        named,
        bind,
        Source::Anonymous,
        Source::Other,
        Source::Unsupported,
    ]);
    let index = random.between(0, app.services.len() as u64 - 1) as usize;
    let volume = random.between(0, app.volumes.len() as u64 - 1) as usize;
    // Keys are reused.
    let key = (0..)
        .map(|it| format!("k{it}"))
        .find(|key| app.volumes.iter().all(|it| it.0 != *key))
        .unwrap();
    match random.between(0, 13) {
        0 => app.services[index].name = format!("s{number}"),
        1 => app.services[index].image = number,
        2 => (app.services[index].name, app.services[index].image) = (format!("s{number}"), number),
        3 | 4 => _ = app.add_service(number).mounts.insert(random.pick(&DIRS), source),
        5 if index > 0 => _ = app.services.remove(index),
        6 | 7 => app.volumes[volume].0 = key,
        8 => app.volumes[volume].1 = Some(format!("name{number}")),
        9 if app.volumes.len() < 4 => app.volumes.push((key, None)),
        10 => app.kind = random.pick(&[Kind::Project, Kind::Project, Kind::Image, Kind::Source]),
        11 if index > 0 => app.services[index].is_store ^= true,
        _ => _ = app.services[index].mounts.insert(random.pick(&DIRS), source),
    }
    if app.kind != Kind::Project {
        app.services.truncate(1);
    }
}

/// Returns the numbers of accepted and of refused deploys.
fn check_history(mut random: Random) -> [u32; 2] {
    let (mut app, mut counts, mut paths) = (App::new(), [0; 2], BTreeMap::new());
    let mut world = World::new(&app);
    paths.insert("uploads".to_owned(), "/volumes/k0".to_owned());
    // The first deploy changes nothing.
    for number in 3..120 {
        let (mut new, is_removal) = (app.clone(), number > 3 && random.chance(15));
        if is_removal {
            new.services.iter_mut().for_each(|it| _ = it.mounts.remove(random.pick(&DIRS)));
        } else if number > 3 {
            edit(&mut new, number, &mut random);
        }
        if new.prepare(&mut Executions::new()).is_none() {
            continue;
        }
        let is_harmful = !is_removal && loses_a_file(&app, &new);
        // A service that is removed in a change of kind cannot be told from a renamed one.
        let is_ambiguous = app.kind != new.kind && app.services.len() > 1;
        let refusal = world.plan(&new, false).err();
        counts[usize::from(refusal.is_some())] += 1;
        if let Some(refusal) = refusal {
            assert!(is_harmful || is_ambiguous, "{refusal}\n{app:?}\n{new:?}");
            assert!(refusal.code == Code::DataLoss && refusal.next.contains("--accept-data-loss"));
            if random.chance(50) {
                continue;
            }
        } else {
            assert!(!is_harmful, "accepted:\n{app:?}\n{new:?}");
        }
        let release = world.app().next_release();
        for command in world.plan(&new, true).unwrap().unwrap().initial {
            world.machine.done(command);
        }
        world.machine.done(Command::SetCurrent { app: "shop".into(), release });
        app = new;

        // Each file has one path forever, and shares it with no other.
        let manifest = world.app().current_manifest().unwrap();
        for (service, dir) in app.services.iter().flat_map(|it| DIRS.map(|dir| (it, dir))) {
            let Some(path) = stored(manifest, &world.executions, &service.name, dir) else {
                continue;
            };
            let file = file(&app, service, dir).unwrap();
            assert!(
                paths.iter().all(|it| (*it.0 == file) == (*it.1 == path)),
                "{file} {path} {paths:?}"
            );
            paths.insert(file, path);
        }
    }
    counts
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(6) })]

    #[test]
    fn no_accepted_edit_hides_data_and_harmless_edits_are_accepted(seed in any::<u64>()) {
        let [first, second] = [seed, !seed].map(|it| check_history(Random(it)));
        prop_assert!(first[0] + second[0] > 0 && first[1] + second[1] > 0);
    }
}
