//! Restarts after an update of PostgreSQL, and on request.

use rung_api::soft::Outdated::{self, Broken, Busy, Installing, Overdue, Ready, Unusable};
use rung_api::soft::{CitusVersion, ImmovableTables};

use super::*;
use crate::state::formats::DB_RESTART_FORMAT;

/// Returns the nodes that may restart with these reports, and the primary's heir.
fn turns(
    reports: [Option<Outdated>; 3],
    machine: &Machine,
    view: &mut View,
) -> (Vec<u64>, Option<NodeId>) {
    for (node, outdated) in ids(&[1, 2, 3]).into_iter().zip(reports) {
        let server = &mut view.soft.get_mut(&node).unwrap().postgres_servers[0];
        server.settings.iter_mut().for_each(|it| it.outdated = outdated);
    }
    let (state, database) = (&machine.state, &machine.state.databases["shop"]);
    let group = database.shards[&0].group;
    let may = |node: &u64| rollout::may_restart(NodeId(*node), database, group, state, view);
    ((1..=3).filter(may).collect(), rollout::heir(database, group, state, view))
}

#[test]
fn updated_replicas_restart_first_and_a_broken_primary_hands_over() {
    let (mut machine, mut view) = with_replicas();
    machine.state.format = DB_RESTART_FORMAT;
    for (reports, nodes, heir) in [
        ([None; 3], vec![], None),
        ([Some(Ready); 3], vec![1], None),
        ([Some(Broken); 3], vec![1], None),
        ([None, Some(Broken), Some(Installing)], vec![], None),
        ([None, Some(Broken), Some(Broken)], vec![3], None),
        ([None, Some(Broken), None], vec![], Some(NodeId(1))),
        ([None, Some(Ready), None], vec![2], None),
        ([Some(Unusable), None, None], vec![], None),
        ([Some(Ready), Some(Ready), Some(Busy)], vec![], None),
        ([Some(Busy), Some(Overdue), Some(Ready)], vec![1], None),
    ] {
        assert_eq!(turns(reports, &machine, &mut view), (nodes, heir), "{reports:?}");
    }
    let tables = ImmovableTables { names: vec!["public.carts".into()], restarts_in_place: false };
    view.soft.get_mut(&N2).unwrap().postgres_servers[0].immovable = Some(tables);
    assert_eq!(turns([None, Some(Broken), None], &machine, &mut view), (vec![2], None));
}

#[test]
fn only_broken_or_overdue_servers_restart_during_an_import_or_without_a_replica() {
    let (mut machine, mut view) = with_replicas();
    let check = |machine: &Machine, view: &mut View| {
        for (outdated, nodes) in [(Ready, vec![]), (Overdue, vec![1]), (Broken, vec![1])] {
            assert_eq!(turns([Some(outdated); 3], machine, view).0, nodes, "{outdated:?}");
        }
    };
    machine.state.databases.get_mut("shop").unwrap().postgres.import = Some(Box::default());
    check(&machine, &mut view);
    machine.state.databases.get_mut("shop").unwrap().postgres.import = None;
    kill(&mut view, 3);
    check(&machine, &mut view);
}

#[test]
fn a_server_that_does_not_return_or_another_version_of_citus_stops_the_restarts() {
    let (mut machine, mut view) = with_replicas();
    view.soft.get_mut(&NodeId(1)).unwrap().postgres_servers[0].settings = None;
    assert_eq!(turns([Some(Broken); 3], &machine, &mut view), (vec![], None));

    let (_, mut view) = with_replicas();
    let citus = |version: &str| CitusVersion { major: 15, version: version.to_owned() };
    machine.state.databases.get_mut("shop").unwrap().postgres.citus = Some(citus("13.2-1"));
    for (installed, nodes) in [("13.2-1", vec![1]), ("14.0-1", vec![])] {
        view.soft.values_mut().for_each(|soft| soft.citus = vec![citus(installed)]);
        assert_eq!(turns([Some(Ready); 3], &machine, &mut view).0, nodes);
    }
}

#[test]
fn a_requested_restart_needs_a_majority_that_remains() {
    let (mut machine, mut view) = with_replicas();
    machine.state.format = DB_RESTART_FORMAT;
    let restart = Change::RestartDatabase { database: "shop".to_owned() };
    assert_eq!(planned(&restart, &machine, &view).unwrap().unwrap().format(), DB_RESTART_FORMAT);
    kill(&mut view, 3);
    assert!(planned(&restart, &machine, &view).unwrap_err().what.contains("majority"));
}
