//! An upgrade in the middle of a run: nodes of two versions, then the new format.

use super::operations::{deploy, deploy_with_workers, scale_workers};
use super::*;
use crate::samples::{Applies, put_release};
use crate::state::Scale;

#[test]
fn a_cluster_goes_on_while_its_nodes_are_upgraded_and_then_has_the_new_format() {
    for seed in 0..seeds(6) {
        let mut world = World::launch_in(FORMAT - 1, seed, &["east", "west", "east", "west"]);
        let (change, prepared) = deploy("notes", 1, 3);
        world.begin(&change, prepared).unwrap();
        world.settle();
        let nodes: Vec<NodeId> = world.nodes.keys().copied().collect();
        for node in nodes {
            // What is new is refused, and says why, for as long as one is missing.
            let (change, mut prepared) = deploy_with_workers("shop", 1, 0, 2);
            prepared.release.as_mut().unwrap().manifest.persist_files = Some(false);
            let refused = world.plan(&change, prepared).unwrap_err();
            assert!(refused.why.contains("runs 0.1.0"), "{refused}");
            assert_eq!(world.state().format, FORMAT - 1);
            world.die(node);
            world.tick();
            world.nodes.get_mut(&node).unwrap().format = FORMAT;
            world.return_to_life(node);
            world.settle();
        }
        assert_eq!(world.state().format, FORMAT);
        assert!(Role::ALL.iter().all(|role| world.state().roles.contains_key(role)));
        let (change, prepared) = deploy_with_workers("shop", 1, 2, 2);
        world.begin(&change, prepared).unwrap();
        world.settle();
        assert_eq!(world.state().processes_of("shop", Some("resize")).count(), 2);
        assert!(!world.owners(Role::Queue).is_empty());
        let (change, prepared) = scale_workers("shop", 4, 4);
        world.begin(&change, prepared).unwrap();
        world.settle();
        assert_eq!(world.state().processes_of("shop", Some("resize")).count(), 4);
    }
}

#[test]
fn a_raise_keeps_the_scaling_that_an_operator_has_set() {
    // Logs with an earlier raise must still replay as they did.
    for (format, keeps) in [(FORMAT, true), (21, false)] {
        for (declared, min, max) in [(1, 1, 4), (4, 1, 1), (4, 2, 4)] {
            let mut machine = World::launch_in(format - 1, 0, &["east"]).machine;
            let mut release = put_release("notes", 1, 1);
            if let Command::PutRelease { manifest, .. } = &mut release {
                manifest.web.instances.max = declared;
            }
            machine.done(release);
            machine.done(Command::SetCurrent { app: "notes".into(), release: 1 });
            let scale = Scale { min, max, target_wait_ms: 0 };
            machine.done(Command::SetScale { app: "notes".into(), process: None, scale });
            let before = machine.state.apps["notes"].web_scale;
            machine.done(Command::SetFormat { format });
            assert_eq!(machine.state.apps["notes"].web_scale == before, keeps, "{scale:?}");
        }
    }
}

#[test]
fn an_unchanged_bundle_is_deployed_once_more_to_honor_private_acls() {
    let mut world = World::launch_in(FORMAT - 1, 0, &["east"]);
    let with_bucket = || {
        let (change, mut prepared) = deploy("notes", 1, 1);
        let text = "name = 'notes'\ndomain = 'notes.test'\nweb.command = 'x'\n[files]";
        prepared.release.as_mut().unwrap().manifest = rung_bundle::parse_manifest(text).unwrap();
        prepared.verifiers.insert(Role::Files, "verifier".to_owned());
        (change, prepared)
    };
    for (format, honors) in [(FORMAT - 1, None), (FORMAT, Some(true))] {
        world.node(NodeId(1)).format = format;
        world.commit(Command::SetFormat { format }, None).unwrap();
        let (change, prepared) = with_bucket();
        world.begin(&change, prepared).unwrap();
        world.settle();
        assert_eq!(world.state().apps["notes"].bucket().unwrap().honor_private_acl, honors);
        let (change, prepared) = with_bucket();
        assert!(world.plan(&change, prepared).unwrap().is_none());
    }
}
