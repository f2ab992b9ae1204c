//! Attacks a database for as long as asked and prints what was found. The short
//! version of it is among the cluster tests.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use rung_tests::attack::Attack;
use rung_tests::namespaces::{Cut, missing};
use rung_tests::workload::Mix;
use rung_tests::{Builder, Cluster};

/// Starts a cluster, attacks its database while clients write and read, and checks
/// what they saw. Exit code 1 when a promise was broken.
#[derive(Parser, Debug)]
struct Options {
    /// Nodes, each with clients
    #[arg(long, default_value_t = 3)]
    nodes: u8,
    /// Copies beside the primary's [default: one on every other node]
    #[arg(long)]
    replicas: Option<usize>,
    /// kill -9 of the primary
    #[arg(long, default_value_t = 20)]
    kills: u32,
    /// kill -9 of the primary's server of PostgreSQL alone
    #[arg(long, default_value_t = 0, requires = "postgres")]
    crashes: u32,
    /// SIGSTOP of the primary
    #[arg(long, default_value_t = 5)]
    pauses: u32,
    /// Seconds that pauses and cuts last
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Cuts of the primary: outward, inward and both ways by turns
    #[arg(long, default_value_t = 6)]
    cuts: u32,
    /// Cuts of a replica, which last until its reads fall back [default: a third of --cuts]
    #[arg(long)]
    isolations: Option<u32>,
    /// Ends of all nodes at once
    #[arg(long, default_value_t = 3)]
    blackouts: u32,
    /// Promotions
    #[arg(long, default_value_t = 10)]
    promotions: u32,
    /// Transactions between two attacks
    #[arg(long, default_value_t = 200)]
    between: u64,
    /// Only writers of numbered rows, no histories
    #[arg(long)]
    rows_only: bool,
    /// A database on PostgreSQL
    #[arg(long)]
    postgres: bool,
    /// Shards of the database; with several, rows move all the time. On PostgreSQL, clients
    /// make transfers between shards, and the shards take turns as the target
    #[arg(long, default_value_t = 1)]
    shards: u32,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let mut builder = Cluster::builder().nodes(options.nodes).dcs(&["east", "west", "north"]);
    let mut cuts = options.cuts;
    let mut isolations = options.isolations.unwrap_or(cuts.div_ceil(3));
    let has_cuts = cuts + isolations > 0;
    match missing() {
        Some(why) if has_cuts => {
            println!("no cuts: {why}");
            (cuts, isolations) = (0, 0);
        }
        _ => builder = if has_cuts { Builder::on_machines(builder) } else { builder },
    }
    let mix = if options.rows_only || options.postgres && options.shards > 1 {
        Mix::WRITERS
    } else {
        Mix { updaters: 2, ..Mix::ALL }
    };
    let is_spread = options.shards > 1;
    let lists = if is_spread { 0 } else { mix.lists };
    let mix = Mix { is_rung: !options.postgres, is_throttled: false, is_spread, lists, ..mix };
    let replicas = options.replicas.unwrap_or(usize::from(options.nodes) - 1);
    let mut attack = Attack::begin_with(builder.start(), replicas, mix);
    attack.split(options.shards);
    let lasting = Duration::from_secs(options.seconds);
    let mut repeat = |what: &str, times: u32, act: &mut dyn FnMut(&mut Attack, u32)| {
        for turn in 0..times {
            println!("{what} {} of {times}", turn + 1);
            attack.go_on_for(options.between);
            if is_spread {
                attack.move_rows(options.shards);
            }
            act(&mut attack, turn);
        }
    };
    repeat("isolate", isolations, &mut |attack, turn| {
        attack.isolate_replica(turn.is_multiple_of(2) && !is_spread);
    });
    repeat("promote", options.promotions, &mut |attack, _| attack.promote());
    repeat("kill", options.kills, &mut |attack, _| attack.kill_primary());
    repeat("crash", options.crashes, &mut |attack, _| attack.kill_server());
    repeat("pause", options.pauses, &mut |attack, _| attack.pause_primary(lasting));
    repeat("cut", cuts, &mut |attack, turn| {
        let cut = [Cut::Out, Cut::In, Cut::Both][turn as usize % 3];
        attack.cut_primary(cut, lasting);
    });
    repeat("kill all", options.blackouts, &mut |attack, _| attack.kill_everybody());
    let findings = attack.end();
    println!("{findings}");
    if findings.is_sound() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
