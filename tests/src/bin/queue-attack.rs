//! Kills the leader of a queue again and again while jobs are published and consumed, and
//! prints what became of them. The short version of it is among the cluster tests.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use rung_tests::Cluster;
use rung_tests::app::Hello;
use rung_tests::jobs::JobLoad;

const APP: &str = "hello";
/// Jobs that show that it goes on.
const SOME: u64 = 20;

/// Exit code 1 when a confirmed job was lost or doubled.
#[derive(Parser, Debug)]
struct Options {
    /// Nodes, each with four publishers and a consumer
    #[arg(long, default_value_t = 3)]
    nodes: u8,
    /// kill -9 of the queue's leader
    #[arg(long, default_value_t = 10)]
    kills: u32,
    /// Ends of all nodes at once
    #[arg(long, default_value_t = 1)]
    blackouts: u32,
    /// Jobs between two attacks
    #[arg(long, default_value_t = 500)]
    between: u64,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let mut cluster = Cluster::builder().nodes(options.nodes).start();
    cluster.deploy_hello(&Hello { web: "\n[queue]", ..Hello::default() });
    let nodes = cluster.running();
    let urls: Vec<String> = nodes.iter().map(|node| cluster.queue_url(node, APP)).collect();
    let load = JobLoad::start(&urls);
    let mut gaps = Vec::new();
    for turn in 0..options.kills {
        load.go_on_for(options.between);
        let leader = cluster.queue_leader(APP, &[]);
        let since = Instant::now();
        cluster.kill(&leader);
        load.next_confirm(Instant::now());
        // What was on its way to a client when the leader died may still have come.
        load.go_on_for(SOME);
        let gap = load.longest_pause(since);
        println!("kill {} of {}: {} ms", turn + 1, options.kills, gap.as_millis());
        gaps.push(gap);
        cluster.restart(&leader);
        cluster.wait_settled();
    }
    for turn in 0..options.blackouts {
        load.go_on_for(options.between);
        println!("kill all {} of {}", turn + 1, options.blackouts);
        cluster.kill_all(&nodes);
        for node in &nodes {
            cluster.spawn(node, &[]);
        }
    }
    load.go_on_for(options.between);
    let account = load.end();
    gaps.sort_unstable();
    let longest = gaps.last().copied().unwrap_or(Duration::ZERO);
    let median = gaps.get(gaps.len() / 2).copied().unwrap_or(Duration::ZERO);
    println!(
        "longest pause between confirms around a kill: median {median:?}, longest {longest:?}"
    );
    println!("{account}");
    if account.is_sound() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
