//! Copies of one database, each with a real server: all in this process, with a ledger that
//! they share in the place of a Raft group.

// test: ci, slow

mod lab;
mod offsite;
mod operations;
mod repairs;
mod sharding;
mod upgrade;

use std::sync::Arc;
use std::time::Duration;

use lab::{Lab, Load, Step};
use rung_postgres::{ArchiveOptions, Archived, Doing, Mistake, archive, installed};
use tokio::sync::watch;
use tokio::time::timeout;

const HOUR_MS: u64 = 3_600_000;
/// Less than the 15 s after which a standby notices by itself that nothing receives its log.
const BEFORE_IT_WAKES: Duration = Duration::from_secs(12);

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
async fn actors_that_crash_during_a_switchover_lose_no_acknowledged_commit() {
    let (lab, load) = at_work(2, 20).await;
    lab.crash_actor("server:1").await;
    load.go_on_for(20).await;
    for (step, actor) in [(Step::Appoint, "coordinator"), (Step::Begin, "server")] {
        lab.until_all_serve().await;
        let target = lab.primary().await % 3 + 1;
        lab.promote_until(target, step).await;
        lab.crash_actor(&actor.replace("server", &format!("server:{target}"))).await;
        lab.go_on();
        load.go_on_for(20).await;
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
            lab.until_problem(&[1, 3], "the server is on timeline 2, expected 3").await;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_copy_may_die_or_be_cut_off_at_any_step_of_a_promotion() {
    let (lab, load) = at_work(2, 10).await;
    let steps = [Step::Seal, Step::Appoint, Step::Begin];
    let cases = steps.into_iter().flat_map(|step| [0, 1, 2].map(|victim| (step, victim)));
    // Two rounds have both faults in every case.
    let turns = (0..rounds()).flat_map(|_| cases.clone()).zip([true, false].into_iter().cycle());
    for ((step, victim), dies) in turns {
        let old = lab.primary().await;
        let [heir, victim] = [1, victim].map(|after| (old - 1 + after) % 3 + 1);
        println!("from n{old} to n{heir}; n{victim} is lost before {step:?}, for good: {dies}");
        lab.promote_until(heir, step).await;
        if dies {
            lab.stop_copy(victim);
        } else {
            lab.cut(victim);
        }
        lab.go_on();
        lab.until_other(victim).await;
        load.go_on_for(10).await;
        if dies {
            lab.start_node(victim).await;
        } else {
            lab.mend(victim);
        }
        lab.until_all_serve().await;
    }
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_is_wished_for_leads_as_soon_as_it_can() {
    let (lab, load) = at_work(2, 10).await;
    // It is away when it is to take over, and does not follow at once when it is back.
    lab.promote_until(2, Step::Seal).await;
    lab.stop_copy(2);
    lab.wish(2);
    lab.go_on();
    lab.until_other(2).await;
    load.go_on_for(200).await;
    lab.start_node(2).await;
    lab.until(2, |doing| matches!(doing, Doing::Leads { .. })).await;
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_dies_while_it_goes_back_is_made_anew() {
    let (lab, load) = at_work(2, 10).await;
    lab.cut(1);
    lab.until_other(1).await;
    lab.write_alone(1).await;
    load.go_on_for(10).await;
    // More than the list of files, and less than one file of the log.
    lab.mend_for(1, 4 << 20).await;
    let joining = lab.data(1).with_file_name("joining");
    assert!(std::fs::read_to_string(joining).unwrap().starts_with("floor 1 "), "it is half way");
    lab.stop_copy(1);
    lab.go_on();
    lab.start_node(1).await;
    lab.until_all_serve().await;
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_copy_had_not_replayed_when_it_died_counts_for_the_next_primary() {
    let (lab, load) = at_work(2, 10).await;
    lab.cut(3);
    lab.ask_server(2, "SELECT 0, 0 FROM pg_wal_replay_pause()").await;
    load.go_on_for(200).await;
    let told = load.stop().await;
    let (rows, _) = lab.ask_server(2, "SELECT count(*)::int, 0 FROM t").await[0];
    assert!((rows as usize) < told.done.len(), "n2 has replayed all {rows}");
    lab.stop_copy(1);
    lab.stop_copy(2);
    lab.mend(3);
    lab.start_node(2).await;
    assert_eq!(lab.primary().await, 2);
    lab.start_node(1).await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_lacks_more_than_the_others_keep_makes_a_majority_all_the_same() {
    let (lab, load) = at_work(1, 10).await;
    lab.stop_copy(3);
    lab.lose_log(2, &load).await;
    lab.stop_copy(1);
    lab.start_node(3).await;
    assert_eq!(lab.primary().await, 2);
    load.go_on_for(10).await;
    lab.start_node(1).await;
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_has_gone_back_further_than_the_log_is_kept_is_made_anew() {
    let (lab, load) = at_work(1, 10).await;
    lab.cut(1);
    lab.until_other(1).await;
    lab.write_alone(1).await;
    lab.lose_log(lab.primary().await, &load).await;
    // Its server takes no connections before it has that log.
    lab.mend(1);
    let told = load.stop().await;
    lab.check(&told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_sleeps_is_woken_to_follow() {
    let (lab, _load) = at_work(1, 10).await;
    lab.stop_receiving(2).await;
    lab.allow_processes(2);
    let follows = lab.until(2, |doing| matches!(doing, Doing::Follows { .. }));
    timeout(BEFORE_IT_WAKES, follows).await.expect("it is woken");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_sleeps_does_not_hold_up_the_next_primary() {
    let (lab, load) = at_work(1, 10).await;
    lab.stop_receiving(2).await;
    lab.stop_copy(1);
    lab.until_sealed(2, 1).await;
    lab.allow_processes(2);
    timeout(BEFORE_IT_WAKES, lab.until_other(1)).await.expect("it is woken");
    load.go_on_for(10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_that_are_slower_than_one_large_statement_catch_up() {
    let (lab, load) = at_work(1, 10).await;
    let marks = [2, 3].map(|number| lab.data(number).join("not-made-anew"));
    marks.iter().for_each(|mark| std::fs::write(mark, "").unwrap());
    let slow = lab.slow_down("rung%").await;
    assert_eq!(slow.len(), 2);
    lab.write_in_bulk().await;
    drop(slow);
    load.go_on_for(10).await;
    let told = load.stop().await;
    lab.check(&told).await;
    assert!(marks.iter().all(|mark| mark.exists()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_that_is_slower_than_one_large_statement_gets_no_gap() {
    let lab = Lab::found().await;
    let (home, said) = (lab.home(1), watch::Sender::new(Archived::default()));
    let options = ArchiveOptions {
        dir: home.path().to_owned(),
        keep_ms: HOUR_MS,
        base_ms: HOUR_MS,
        lease: Arc::default(),
    };
    let story = async {
        let mut told = said.subscribe();
        let before = told.wait_for(|it| it.complete_ms > 0).await.unwrap().position;
        let slow = lab.slow_down("pg_receivewal").await;
        assert_eq!(slow.len(), 1);
        lab.write_in_bulk().await;
        drop(slow);
        let after = *told.wait_for(|it| it.position > before + (48 << 20)).await.unwrap();
        assert_eq!(after.gaps, 0);
        // What it has is kept no longer.
        let kept = "SELECT (pg_current_wal_lsn() - restart_lsn)::int, 0 FROM pg_replication_slots";
        while lab.ask_server(1, kept).await[0].0 > 1 << 20 {
            told.changed().await.unwrap();
        }
    };
    tokio::select! {
        ended = archive(&home, &options, &said) => panic!("{ended:?}"),
        ended = timeout(Duration::from_secs(120), story) => ended.expect("it catches up"),
    }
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
