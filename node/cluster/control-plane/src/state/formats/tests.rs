use std::collections::BTreeMap;

use rung_api::Change;
use rung_proto::NodeId;
use rung_proto::format::FORMAT;

use super::*;
use crate::apply::Machine;
use crate::decisions::formats::waited_for;
use crate::plans::{Prepared, plan};
use crate::queries::view::View;
use crate::reconcile::{Action, reconcile};
use crate::samples::{Applies, cluster, create_cluster_in, kill, node, release, view};
use crate::state::{ReleaseRecord, State};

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
    machine.done(Command::SetFormat { format: FORMAT - 1 });
    let mut seen = view(&machine.state);
    seen.soft.get_mut(&NodeId(2)).unwrap().format = FORMAT - 1;
    let deploy = |release: &ReleaseRecord, machine: &Machine| {
        let change = Change::Deploy { bundle: release.digest };
        let prepared = Prepared { release: Some(release.clone()), ..Prepared::default() };
        plan(&change, prepared, &machine.state, &seen)
    };
    let mut new = release("photos", 1, 1);
    assert!(deploy(&new, &machine).is_ok());
    new.manifest.persist_files = Some(false);
    let refused = deploy(&new, &machine).unwrap_err();
    assert_eq!(refused.code, Code::Precondition);
    assert!(refused.why.contains("n2 runs 0.1.0"), "{refused}");

    let mut upgraded = machine.clone();
    upgraded.done(Command::SetFormat { format: FORMAT });
    let start = Command::StartOperation(deploy(&new, &upgraded).unwrap().unwrap().into());
    for command in [Command::All(vec![start.clone()]), start] {
        assert_eq!(machine.run(command).unwrap_err().code, Code::Precondition);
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
