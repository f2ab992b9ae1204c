//! Attacks a bucket and prints the findings. A short version is among the cluster tests.

use std::process::ExitCode;

use clap::Parser;
use rung_tests::files_attack::{FilesAttack, schedule};
use rung_tests::namespaces::missing;

/// Starts three nodes, injects faults while clients change objects, and checks what the clients
/// saw. Exit code 1 when an object was lost, mixed or resurrected, or garbage remains.
#[derive(Parser, Debug)]
struct Options {
    /// Kills, network cuts and corrupted blobs
    #[arg(long, default_value_t = 20)]
    faults: usize,
    /// Acknowledged writes between two faults
    #[arg(long, default_value_t = 100)]
    between: u64,
}

fn main() -> ExitCode {
    let options = Options::parse();
    if let Some(why) = missing() {
        eprintln!("the attack cannot run: {why}");
        return ExitCode::from(2);
    }
    let mut attack = FilesAttack::begin();
    for (number, fault) in (1..).zip(schedule(options.faults)) {
        println!("fault {number} of {}: {fault:?}", options.faults);
        attack.inject(fault, options.between);
    }
    let findings = attack.end();
    print!("{findings}");
    if findings.is_sound() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
