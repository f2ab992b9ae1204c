//! Planned moves of a primary whose unlogged tables cannot move with it.

use rung_api::soft::{ImmovableTables, LogPlace};
use rung_api::{Consent, DataGuard};

use super::*;
use crate::queries::upgrade::successor;

#[test]
fn only_a_move_of_that_primary_needs_consent_and_an_upgrade_leaves_it_in_place() {
    let (mut machine, mut view) = with_replicas();
    machine.state.format = UNLOGGED_FORMAT;
    for soft in view.soft.values_mut() {
        soft.databases[0].last = Some(LogPlace { term: 1, index: 1 });
    }
    let group = machine.state.databases["shop"].shards[&0].group;
    let drain = |node: &str| Change::Drain { node: node.to_owned() };
    let promote = |data_loss| Change::Promote {
        node: "n1".to_owned(),
        database: None,
        shard: 0,
        consent: Consent { data_loss, fenced: false },
    };
    let remove_role = Change::RemoveRole { node: "n2".to_owned(), role: Role::Db };
    let moves = [drain("n2"), promote(false), remove_role];
    assert!(moves.iter().all(|change| planned(change, &machine, &view).is_ok()));
    assert!(successor(group, N2, &machine.state, &view).is_some());

    let tables = ImmovableTables { names: vec!["public.carts".into()], restarts_in_place: false };
    view.soft.get_mut(&N2).unwrap().postgres_servers[0].immovable = Some(tables);
    for change in &moves {
        let refusal = planned(change, &machine, &view).unwrap_err();
        assert!(refusal.what.contains("public.carts in shop"), "{refusal:?}");
        assert!(refusal.next.contains("--accept-data-loss"), "{refusal:?}");
    }
    assert!(planned(&drain("n1"), &machine, &view).is_ok());
    assert_eq!(successor(group, N2, &machine.state, &view), None);

    assert!(planned(&promote(true), &machine, &view).is_ok());
    let guard = DataGuard { accept_data_loss: true, ..DataGuard::default() };
    let prepared = Prepared { guard, ..Prepared::default() };
    let accepted = plan(&drain("n2"), prepared, &machine.state, &view).unwrap().unwrap();
    assert!(accepted.summary.contains("public.carts"), "{}", accepted.summary);
    assert!(!may_empty_unlogged(&machine.state));
    run(accepted, &mut machine);
    assert!(may_empty_unlogged(&machine.state));
}
