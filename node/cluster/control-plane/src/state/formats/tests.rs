use std::collections::BTreeMap;

use rung_api::Change;
use rung_bundle::Instances;
use rung_proto::NodeId;
use rung_proto::format::FORMAT;

use super::*;
use crate::apply::Machine;
use crate::decisions::formats::waited_for;
use crate::plans::{Prepared, Verifiers, plan};
use crate::queries::view::View;
use crate::reconcile::{Action, reconcile};
use crate::samples::{
    Applies, cluster, create_cluster_in, kill, node, release, view, with_workers,
};
use crate::state::{ReleaseRecord, State, StoreKind};

/// A cluster of three that an older version made.
fn old() -> Machine {
    let mut machine = Machine::default();
    machine.done(create_cluster_in(1, node(1, "east")));
    let token = [9; 32];
    machine.done(Command::CreateToken { hash: token, expires_ms: u64::MAX, uses: 9 });
    for number in 2..=3 {
        let (key, node) = ([number as u8; 32], Box::new(node(number, "east")));
        machine.done(Command::AdmitNode { token, key, node });
    }
    machine
}

fn raises(state: &State, view: &View) -> bool {
    let raise = Action::Propose(Command::SetFormat { format: FORMAT });
    reconcile(NodeId(1), state, view).contains(&raise)
}

#[test]
fn the_format_is_raised_when_every_node_has_told_from_where_it_runs() {
    let mut machine = old();
    let told = view(&machine.state);
    let mut one_old = told.clone();
    one_old.soft.get_mut(&NodeId(2)).unwrap().format = 1;
    let mut unheard = told.clone();
    unheard.soft.remove(&NodeId(3));
    let mut down = told.clone();
    kill(&mut down, 3);
    for (seen, why) in [
        (one_old, "n2 runs 0.1.0"),
        (unheard, "n3 has not reported its version yet"),
        (down, "n3 is down"),
    ] {
        assert!(!raises(&machine.state, &seen));
        assert_eq!(waited_for(&machine.state, &seen), [why]);
    }
    assert!(raises(&machine.state, &told));
    machine.done(Command::SetFormat { format: FORMAT });
    assert!(!raises(&machine.state, &told));
    assert_eq!(waited_for(&machine.state, &told), [""; 0]);
}

#[test]
fn a_cluster_that_was_upgraded_has_the_roles_of_a_new_one() {
    let mut upgraded = old();
    assert!(upgraded.state.roles.keys().all(|role| role.format() == 1));
    upgraded.done(Command::SetFormat { format: FORMAT });
    let new = cluster(&["east"; 3]);
    assert_eq!(upgraded.state.format, new.state.format);
    assert_eq!(upgraded.state.roles, new.state.roles);
}

#[test]
fn a_node_that_is_too_old_is_refused() {
    let (old, new) = (old().state, cluster(&["east"]).state);
    assert_eq!(refuse_older(1, "0.1.0", &old), Ok(()));
    assert_eq!(refuse_older(FORMAT, "0.2.0", &old), Ok(()));
    assert_eq!(refuse_older(FORMAT + 1, "0.3.0", &new), Ok(()));
    assert_eq!(refuse_older(1, "0.1.0", &new).unwrap_err().code, Code::DataNewer);
}

#[test]
fn what_an_older_node_would_not_understand_waits_for_it() {
    let mut machine = old();
    let mut seen = view(&machine.state);
    seen.soft.get_mut(&NodeId(2)).unwrap().format = 1;
    let plain = release("photos", 1, 1);
    let workers = with_workers(plain.clone(), Instances::fixed(1));
    let verifiers = Verifiers::from([(Role::Queue, "v".to_owned())]);
    let deploy = |release: &ReleaseRecord, machine: &Machine, seen: &View| {
        let (release, verifiers) = (Some(release.clone()), verifiers.clone());
        let change = Change::Deploy { bundle: release.as_ref().unwrap().digest };
        plan(&change, Prepared { release, verifiers, ..Prepared::default() }, &machine.state, seen)
    };
    let add = Change::AddRole { node: "n1".to_owned(), role: Role::Queue };
    let add = |machine: &Machine| plan(&add, Prepared::default(), &machine.state, &seen);
    assert!(deploy(&plain, &machine, &seen).is_ok());
    let mut patient = plain.clone();
    patient.manifest.web.idle_timeout_ms = Some(1000);
    let mut large = plain.clone();
    large.manifest.web.buffer_bytes = Some(1 << 30);
    let mut slow = plain.clone();
    slow.manifest.web.start_timeout_ms = Some(600_000);
    let deploys = [workers.clone(), patient, large, slow];
    let deploys = deploys.map(|release| deploy(&release, &machine, &seen).unwrap_err());
    for refused in deploys.into_iter().chain([add(&machine).unwrap_err()]) {
        assert_eq!(refused.code, Code::Precondition);
        assert!(refused.why.contains("n2 runs 0.1.0"), "{refused}");
    }
    // Whoever proposes it all the same changes nothing.
    let assign = || Command::AssignRole { role: Role::Worker, node: NodeId(1) };
    let mut upgraded = old();
    upgraded.done(Command::SetFormat { format: 2 });
    let new = deploy(&workers, &upgraded, &seen).unwrap().unwrap();
    for command in [assign(), Command::All(vec![assign()]), Command::StartOperation(new.into())] {
        assert_eq!(command.format(), 2);
        assert_eq!(machine.run(command).unwrap_err().code, Code::Precondition);
    }
    machine.done(Command::SetFormat { format: 2 });
    assert!(deploy(&workers, &machine, &seen).unwrap().is_some());
    assert!(add(&machine).unwrap().is_some());
}

/// Nothing that came later is in what an older node reads while it takes part.
#[test]
fn records_of_the_first_format_have_no_new_words() {
    let mut machine = old();
    machine.done(crate::samples::put_release("photos", 1, 2));
    machine.done(Command::SetCurrent { app: "photos".to_owned(), release: 1 });
    let (app, process) = ("photos".to_owned(), None);
    machine.done(Command::PlaceInstance {
        app,
        release: 1,
        env_version: 0,
        node: NodeId(1),
        process,
    });
    let change = DatabaseCommand::Create { verifier: "v".to_owned(), kind: StoreKind::Database };
    machine.done(Command::Database { database: "photos".to_owned(), change });
    let json = serde_json::to_string(&machine.state).unwrap();
    for word in [
        "queue",
        "worker",
        "web_scale",
        "process",
        "kind\":\"database\"",
        "purges",
        "domains",
        "cdn",
        "certificates",
        "authority",
        "proofs",
    ] {
        assert!(!json.contains(word), "{word} is in {json}");
    }
}

#[test]
fn whoever_has_exactly_the_roles_that_were_named_gets_no_newer_ones() {
    let mut machine = old();
    let pins: BTreeMap<Role, Pin> = Role::known_in(1).map(|role| (role, Pin::Include)).collect();
    for (role, pin) in &pins {
        machine.done(Command::SetPin { node: NodeId(2), role: *role, pin: Some(*pin) });
    }
    machine.done(Command::SetPin { node: NodeId(3), role: Role::Lb, pin: Some(Pin::Exclude) });
    machine.done(Command::SetFormat { format: 2 });
    assert_eq!(machine.state.pin(NodeId(2), Role::Queue), Some(Pin::Exclude));
    assert_eq!(machine.state.pin(NodeId(3), Role::Queue), None);
    // The same for one that joins afterwards.
    let mut joins = node(4, "east");
    joins.pins = pins;
    let node = Box::new(joins);
    machine.done(Command::AdmitNode { token: [9; 32], key: [4; 32], node });
    assert_eq!(machine.state.pin(NodeId(4), Role::Worker), Some(Pin::Exclude));
}
