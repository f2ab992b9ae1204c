//! Copies of one database, each with a real server: all in this process, with a ledger that
//! they share in the place of a Raft group.

mod lab;

use std::time::Duration;

use lab::{Lab, Load};
use rung_postgres::{Doing, Mistake, installed};

/// RUNG_ROUNDS says how often everything happens; once if it does not.
fn rounds() -> u32 {
    std::env::var("RUNG_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(1)
}

/// Three copies, and so many writers that have written some rows.
async fn at_work(writers: i32, rows: u64) -> (Lab, Load) {
    let mut lab = Lab::found().await;
    lab.ask("CREATE TABLE t (client int, n int, PRIMARY KEY (client, n))").await.unwrap();
    lab.join(2).await;
    lab.join(3).await;
    let load = Load::start(&lab, writers);
    load.go_on_for(rows).await;
    (lab, load)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primaries_die_and_change_and_nothing_that_was_acknowledged_is_lost() {
    assert!(!installed().is_empty(), "scripts/test.sh installs PostgreSQL");
    let (lab, load) = at_work(3, 50).await;
    for round in 1..=rounds() {
        a_bad_day(&lab, &load).await;
        println!("round {round} is over");
    }
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_come_back_whatever_a_kill_left_of_their_files() {
    let (lab, load) = at_work(2, 20).await;
    lab.wish(2);
    lab.until(1, |doing| matches!(doing, Doing::Follows { .. })).await;

    // Killed before it had anything of the new timeline, and with a ledger in which it leads.
    lab.stop_copy(1);
    for entry in std::fs::read_dir(lab.data(1).join("pg_wal")).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_string_lossy().starts_with("00000002") {
            std::fs::remove_file(path).unwrap();
        }
    }
    lab.start_behind(1, 1, |doing| *doing == Doing::Holds).await;
    lab.until(1, |doing| matches!(doing, Doing::Follows { .. })).await;

    // Its server does not start any more.
    lab.stop_copy(3);
    std::fs::write(lab.data(3).join("global/pg_control"), "").unwrap();
    lab.start_node(3).await;
    lab.until(3, |doing| matches!(doing, Doing::Follows { .. })).await;
    load.go_on_for(20).await;
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_ends_the_term_of_a_primary() {
    let (lab, load) = at_work(2, 10).await;
    lab.crash(1).await;
    // It is appointed again if it is quick and has the most.
    let is_later = |doing: &Doing| {
        matches!(doing, Doing::Follows { term: 2.. } | Doing::Leads { term: 2.., .. })
    };
    lab.until(1, is_later).await;
    load.go_on_for(10).await;
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_lost_when_a_primary_dies_while_another_copy_waits_to_go_back() {
    let (lab, load) = at_work(2, 10).await;
    // So n1 cannot go back: that needs a checkpoint of the new primary.
    let busy = [lab.keep_busy(2).await, lab.keep_busy(3).await];
    lab.cut(1);
    lab.until_other(1).await;
    lab.write_alone(1).await;
    load.go_on_for(10).await;
    lab.mend(1);
    let second = lab.primary().await;
    lab.until_asked(second, "CHECKPOINT").await;
    lab.stop_copy(second);
    drop(busy);
    lab.start_node(second).await;
    load.go_on_for(20).await;
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_hangs_is_replaced_and_follows_when_it_goes_on() {
    let (lab, load) = at_work(2, 10).await;
    let hanging = lab.hang(1).await;
    lab.until_other(1).await;
    load.go_on_for(10).await;
    drop(hanging);
    lab.until(1, |doing| matches!(doing, Doing::Follows { .. })).await;
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_keeps_what_its_primary_lacks_is_noticed() {
    let (lab, load) = at_work(3, 20).await;
    lab.cut(1);
    lab.until_other(1).await;
    lab.part(1, Mistake::KeepsAll).await;
    load.go_on_for(20).await;
    lab.mend(1);
    load.go_on_for(20).await;
    let mut told = load.stop().await;
    let patience = Duration::from_secs(5);
    assert_eq!(lab.compare(&told, patience).await, Err("n1 has other rows".to_owned()));
    // So are rows that were acknowledged and are not there, and others.
    let one = told.done.pop_first().unwrap();
    assert_eq!(lab.compare(&told, patience).await, Err(format!("nobody wrote [{one:?}]")));
    told.done.extend([one, (99, 1)]);
    assert_eq!(lab.compare(&told, patience).await, Err("lost: [(99, 1)]".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_goes_back_only_when_its_primary_has_written_down_its_timeline() {
    for makes_a_mistake in [false, true] {
        let (lab, load) = at_work(2, 10).await;
        // Neither writes anything down when it takes over.
        let busy = [lab.keep_busy(2).await, lab.keep_busy(3).await];
        lab.cut(1);
        lab.until_other(1).await;
        if makes_a_mistake {
            lab.part(1, Mistake::RewindsAtOnce).await;
        } else {
            lab.write_alone(1).await;
        }
        load.go_on_for(10).await;
        lab.mend(1);
        let told = load.stop().await;
        let other = Err("n1 has other rows".to_owned());
        let patience = Duration::from_secs(4);
        assert_eq!(lab.compare(&told, patience).await, other);
        drop(busy);
        if makes_a_mistake {
            // The copy itself notices only later that it gets nowhere, and is made anew.
            assert_eq!(lab.compare(&told, patience).await, other);
        } else {
            lab.check(&told).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_two_copies_take_the_same_timeline() {
    // The number is in the name of the file that a server writes.
    let timeline =
        "SELECT ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int, 0";
    for makes_a_mistake in [false, true] {
        let mut lab = Lab::found().await;
        lab.join(2).await;
        lab.join(3).await;
        if makes_a_mistake {
            [1, 3].into_iter().for_each(|number| lab.take_any_timeline(number));
        }
        lab.appoint_in_vain(2).await;
        if makes_a_mistake {
            lab.until_problem(&[1, 3], "it is on timeline 2, not on 3").await;
        } else {
            lab.until_other(2).await;
            assert_eq!(lab.ask(timeline).await, Ok(vec![(3, 0)]));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_is_appointed_again_leads_the_next_term_at_once() {
    let (lab, load) = at_work(2, 10).await;
    lab.appoint(1).await;
    lab.until(1, |doing| matches!(doing, Doing::Leads { term: 2, .. })).await;
    load.go_on_for(10).await;
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_wait_for_others_from_the_first_one_on_however_busy_the_server_is() {
    let lab = Lab::found().await;
    lab.start_node(2).await;
    lab.until(2, |doing| matches!(doing, Doing::Follows { .. })).await;
    let busy = lab.keep_busy(1).await;
    lab.count(2);
    lab.until_asked(1, "CHECKPOINT").await;
    lab.until(1, |doing| matches!(doing, Doing::Leads { voters, .. } if voters.len() == 1)).await;
    drop(busy);
    lab.until_all_count().await;

    let _busy = lab.keep_busy(2).await;
    lab.wish(2);
    lab.until(2, |doing| matches!(doing, Doing::Leads { .. })).await;
    lab.cut(2);
    assert!(lab.waits_for_others(2).await);
}

async fn a_bad_day(lab: &Lab, load: &Load) {
    // The server alone dies: it is started again, or another one takes over.
    lab.kill_server(lab.primary().await);
    load.go_on_for(50).await;
    lab.until_all_serve().await;

    // A node dies. Another one takes over, and it comes back as a copy of that.
    let first = lab.primary().await;
    let took = lab.stop_node(first).await;
    println!("another primary {took:?} after n{first} died");
    load.go_on_for(50).await;
    lab.start_node(first).await;
    lab.until(first, |doing| matches!(doing, Doing::Follows { .. })).await;
    load.go_on_for(20).await;

    // Somebody wishes for that one.
    lab.wish(first);
    lab.until(first, |doing| matches!(doing, Doing::Leads { .. })).await;
    load.go_on_for(50).await;
    lab.until_all_serve().await;

    // Cut off it acknowledges nothing more, and comes back without what it had alone.
    lab.cut(first);
    lab.until_other(first).await;
    load.go_on_for(50).await;
    lab.mend(first);
    lab.until(first, |doing| matches!(doing, Doing::Follows { .. })).await;
}
