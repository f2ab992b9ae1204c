use rung_api::{Change, DnsChange, SecondaryChange, TsigAlgorithm, TsigSecret};
use rung_proto::Code;
use rung_proto::Role;

use super::*;
use crate::apply::Machine;
use crate::decisions::zone_transfers::omission_change;
use crate::plans::{Prepared, plan};
use crate::queries::view::View;
use crate::samples::{Applies, cluster, ids, kill, proposal, view};
use crate::state::command::Command;
use crate::state::sealed::ClusterKey;

fn add(name: &str, secret_bytes: usize, replace: bool) -> SecondaryChange {
    let secondary = Secondary {
        name: name.to_owned(),
        algorithm: TsigAlgorithm::HmacSha256,
        domains: BTreeSet::new(),
        notify: BTreeSet::new(),
        name_servers: BTreeSet::new(),
    };
    SecondaryChange::Add { secondary, secret: TsigSecret(vec![7; secret_bytes]), replace }
}

fn change(machine: &mut Machine, change: SecondaryChange) -> Result<(), Code> {
    let secret = Some(ClusterKey::from_bytes([1; 32]).seal("tsig", b"secret"));
    let prepared = Prepared { secret, ..Prepared::default() };
    let planned =
        plan(&Change::Secondary { change }, prepared, &machine.state, &view(&machine.state));
    machine.done(Command::All(planned.map_err(|failure| failure.code)?.unwrap().initial));
    Ok(())
}

#[test]
fn a_key_is_validated_and_replaced_only_on_request() {
    let machine = &mut cluster(&["east"]);
    assert_eq!(change(machine, add("a b", 32, false)), Err(Code::Usage));
    assert_eq!(change(machine, add("a", 8, false)), Err(Code::Usage));
    assert_eq!(change(machine, add("a", 32, false)), Ok(()));
    let version = machine.state.transfers.secondaries["a"].version;
    assert_eq!(change(machine, add("a", 32, false)), Err(Code::AlreadyExists));
    assert_eq!(change(machine, add("a", 32, true)), Ok(()));
    assert!(machine.state.transfers.secondaries["a"].version > version);
    let remove = || SecondaryChange::Remove { name: "a".to_owned() };
    assert_eq!(change(machine, remove()), Ok(()));
    assert!(machine.secrets.tsig.is_empty());
    assert_eq!(change(machine, remove()), Err(Code::NotFound));
}

#[test]
fn the_serial_increases_with_each_change_whatever_the_clock_does() {
    let mut machine = cluster(&["east"]);
    let before = machine.state.zone_serial();
    change(&mut machine, add("a", 32, false)).unwrap();
    assert!(machine.state.zone_serial() > before);
    let mut follower = machine.state.clone();
    let mut serial_after = |at_s: u64, command| {
        let (_, delta) = machine.apply(machine.state.index + 1, &proposal(at_s * 1000, command));
        follower.follow(delta).unwrap();
        assert_eq!(follower, machine.state);
        follower.zone_serial()
    };
    let records =
        || Command::Dns { domain: "a.test".to_owned(), change: DnsChange::Import(vec![]) };
    assert_eq!(serial_after(1_800_000_000, records()), 1_800_000_000);
    assert_eq!(serial_after(1_800_000_000, records()), 1_800_000_001);
    assert_eq!(serial_after(1_700_000_000, records()), 1_800_000_002);
    let note = Command::Note { kind: String::new(), message: String::new(), node: None, app: None };
    assert_eq!(serial_after(1_900_000_000, note), 1_800_000_002, "no zone has changed");
}

#[test]
fn a_load_balancer_that_is_down_is_omitted_under_a_new_serial() {
    let mut machine = cluster(&["east", "west"]);
    machine.done(Command::AssignRole { role: Role::Lb, node: NodeId(2) });
    let (up, mut down) = (view(&machine.state), view(&machine.state));
    kill(&mut down, 2);
    assert_eq!(omission_change(&machine.state, &down), None, "there is no secondary");
    change(&mut machine, add("a", 32, false)).unwrap();
    for (seen, omitted) in [(&down, ids(&[2])), (&up, ids(&[]))] {
        let serial = machine.state.zone_serial();
        machine.done(omission_change(&machine.state, seen).unwrap());
        assert_eq!(machine.state.transfers.omitted, omitted);
        assert!(machine.state.zone_serial() > serial);
        assert_eq!(omission_change(&machine.state, seen), None);
        assert_eq!(omission_change(&machine.state, &View::default()), None, "a new leader");
    }
}
