//! A bucket keeps its objects through kills, network cuts and a corrupted blob. `files-attack` does
//! the same for longer.

use rung_test_support::{size, skipped};
use rung_tests::files_attack::{FilesAttack, schedule};
use rung_tests::namespaces::missing;

// test: default
#[test]
fn no_acknowledged_object_is_lost_mixed_or_resurrected_and_garbage_is_collected() {
    if skipped(missing()) {
        return;
    }
    let mut attack = FilesAttack::begin();
    for fault in schedule(size(5, 20)) {
        println!("{fault:?}");
        attack.inject(fault, size(20, 100));
    }
    let findings = attack.end();
    println!("{findings}");
    assert!(findings.is_sound() && !findings.repairs.is_empty(), "{findings}");
}
