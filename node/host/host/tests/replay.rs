//! The control logs of all releases replay to the states that 0.8.0 computes from them.
//!
//! Voters of two releases apply the same log, so a difference would split their states. Never take
//! a digest from the code under test: copy this file into a checkout of the last release, where
//! the failure of the first test prints them.

use std::path::Path;
use std::process::Command as Process;
use std::sync::Arc;

use rung_control_plane::{Command, Machine, Proposal};
use rung_proto::encoding;
use rung_proto::format::FORMAT;
use rung_wal::disk::RealDisk;
use rung_wal::{GroupId, Wal, WalConfig};
use tokio::sync::OnceCell;

/// The format of the release that computed the digests.
const ORACLE_FORMAT: u32 = 21;
/// Each line has a fixture, and the digests after its log and after a raise to [`ORACLE_FORMAT`].
const DIGESTS: &str = "\
84f727e 672dc47990e6cf44495b5eaa99cbc3fb 7e11de5ba95017b4ce38728d06dd35bc
a995d0c 90cbd7f23d2e5b3c836164c60d01b37a a5a3a1dd08be6f4b3ebbcb5645b27eae
d8a6cfd 936c6431e77b9058b4447a3c391d38b3 5a3a9eb53b17ae1561693f86aea5c342
80ff9a4 78f2c545346833658af17c055b9483bf a37e26e81d73b3c148126002f98379ed
57c453e 0894359f120f4991fd2f838319538366 d2b9239db31d1e073f06eb1ef3f1f556
836f876 710622069591f7f1a9cc980bb7785aa2 8694feeaee47d477da091f442f8fccc8
a49e54a 93f4239edfb789d852a116aafbc03905 a20802ae47d7288dfb965ec7c0a12a5b
5e5a74f 6cfadc0044dc0a6c44cc45530d1732ea 8bcde44a9b2b8bc3e5828cbc0eb5516d
";
const CONTROL_GROUP: GroupId = GroupId(0);
/// The first byte of a log entry that contains a proposal.
const PROPOSAL: u8 = 1;

/// Each fixture with its replayed log. The tests share them, because unpacking takes seconds.
async fn machines() -> Vec<(&'static str, Machine)> {
    static MACHINES: OnceCell<Vec<(&str, Machine)>> = OnceCell::const_new();
    let replay_all = async || {
        let mut machines = Vec::new();
        for release in DIGESTS.lines().filter_map(|line| line.split(' ').next()) {
            machines.push((release, replay(release).await));
        }
        machines
    };
    MACHINES.get_or_init(replay_all).await.clone()
}

async fn replay(release: &str) -> Machine {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures/releases");
    let unpacked = tempfile::tempdir().unwrap();
    let mut tar = Process::new("tar");
    tar.arg("-xf").arg(fixtures.join(format!("{release}.tar.xz"))).arg("-C").arg(unpacked.path());
    assert!(tar.arg("./n1/wal").status().expect("`tar` is installed").success());

    let config = WalConfig::new(unpacked.path().join("n1/wal"));
    let (wal, _) = Wal::open(Arc::new(RealDisk), config).unwrap();
    let log = wal.state(CONTROL_GROUP);
    assert_eq!(log.purged_index, None, "the log of {release} is complete");
    let all = log.first_index.unwrap()..log.last_index.unwrap() + 1;
    let mut machine = Machine::default();
    for entry in wal.read(CONTROL_GROUP, all, usize::MAX).await.unwrap() {
        if let [PROPOSAL, proposal @ ..] = &entry.payload[..] {
            // A refusal is part of the history too.
            let _ = machine.apply(entry.index, &encoding::decode(proposal).unwrap());
        }
    }
    wal.close();
    assert!(machine.state.apps.contains_key("shop") && machine.secrets.env.contains_key("shop"));
    machine
}

fn raise(mut machine: Machine, format: u32) -> Machine {
    let command = Command::SetFormat { format };
    let proposal = Proposal { at_ms: 0, if_index: None, by: String::new(), command };
    machine.apply(machine.state.index + 1, &proposal).0.unwrap();
    machine
}

/// Covers the state and the secrets, as a snapshot stores them.
fn digest(machine: &Machine) -> String {
    blake3::hash(&encoding::encode(machine)).to_hex()[..32].to_owned()
}

#[tokio::test]
async fn old_logs_and_their_migrations_give_the_states_of_the_last_release() {
    let mut digests = String::new();
    for (release, machine) in machines().await {
        let (replayed, raised) = (digest(&machine), digest(&raise(machine, ORACLE_FORMAT)));
        digests += &format!("{release} {replayed} {raised}\n");
    }
    assert!(digests == DIGESTS, "the digests are:\n{digests}");
}

#[tokio::test]
async fn a_direct_raise_migrates_old_data_as_one_through_the_last_release_does() {
    for (release, machine) in machines().await {
        let direct = raise(machine.clone(), FORMAT);
        let mut stepwise = raise(raise(machine, ORACLE_FORMAT), FORMAT);
        // Each raise is an entry, with an event and a new serial of the zones.
        stepwise.state.index = direct.state.index;
        stepwise.state.events.clone_from(&direct.state.events);
        stepwise.state.transfers.clone_from(&direct.state.transfers);
        assert_eq!(stepwise, direct, "{release}");
    }
}
