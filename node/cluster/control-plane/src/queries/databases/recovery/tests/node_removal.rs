//! Removals of nodes that hold replicas.

use super::*;

fn remove(node: u64, consent: Consent) -> Change {
    Change::RemoveNode { node: format!("n{node}"), consent }
}

fn start(node: u64, consent: Consent, machine: &mut Machine, view: &View) {
    let new = plan(&remove(node, consent), Prepared::default(), &machine.state, view);
    machine.done(Command::StartOperation(Box::new(new.unwrap().unwrap())));
    machine.done(Command::ReleaseRole { role: Role::Db, node: NodeId(node) });
}

fn with_dead(nodes: &[u64]) -> (Machine, View) {
    let (machine, mut view) = with_copies();
    (view.voters, view.leader) = (ids(&[4]), Some(NodeId(4)));
    nodes.iter().for_each(|node| kill(&mut view, *node));
    (machine, view)
}

#[test]
fn only_a_removal_that_takes_a_majority_needs_consent() {
    let (mut machine, view) = with_dead(&[1, 2, 3, 5]);
    start(1, Consent::default(), &mut machine, &view);
    // While the first removal runs, and after it.
    for consent in [Consent { fenced: false, ..ACCEPTED }, Consent { data_loss: false, ..ACCEPTED }]
    {
        let failure = refusal(&remove(2, consent), &machine, &view);
        assert_eq!(failure.why, "photos/0 would have 1 of 3 voting replicas left");
        settle(&mut machine, &view);
    }
    start(2, ACCEPTED, &mut machine, &view);
    start(5, Consent::default(), &mut machine, &view);
    settle(&mut machine, &view);
    assert!(machine.state.nodes.keys().eq(&ids(&[3, 4])));
    assert_eq!(refusal(&remove(3, Consent::default()), &machine, &view).code, Code::DataLoss);
}

#[test]
fn a_leader_without_reports_assumes_that_a_dead_node_has_a_replica() {
    let (machine, mut view) = with_dead(&[1, 2, 3]);
    view.soft.retain(|node, _| node.0 > 3);
    assert_eq!(refusal(&remove(1, Consent::default()), &machine, &view).code, Code::DataLoss);
}

#[test]
fn a_node_that_fails_during_its_removal_stays_if_a_store_needs_it() {
    let (mut machine, mut view) = with_dead(&[1]);
    machine.done(Command::RemoveNode { node: NodeId(1) });
    start(2, Consent::default(), &mut machine, &view);
    kill(&mut view, 2);
    settle(&mut machine, &view);
    let operation = machine.state.operations.values().next_back().unwrap();
    assert_eq!(operation.failure.as_ref().unwrap().code, Code::DataLoss);
    assert!(machine.state.nodes.contains_key(&NodeId(2)));
}

#[test]
fn consent_is_stored_in_a_step_or_by_old_releases_in_the_summary() {
    for is_old in [true, false] {
        let (mut machine, view) = with_dead(&[1, 2, 3]);
        start(1, Consent::default(), &mut machine, &view);
        settle(&mut machine, &view);
        let new = plan(&remove(2, ACCEPTED), Prepared::default(), &machine.state, &view);
        let mut new = new.unwrap().unwrap();
        assert_eq!(new.summary, "remove n2 from the cluster, accepting a loss of data");
        if is_old {
            new.steps.iter_mut().for_each(|step| step.effect = None);
        } else {
            new.summary.clear();
        }
        machine.done(Command::StartOperation(Box::new(new)));
        machine.done(Command::ReleaseRole { role: Role::Db, node: NodeId(2) });
        settle(&mut machine, &view);
        assert!(!machine.state.nodes.contains_key(&NodeId(2)));
    }
}
