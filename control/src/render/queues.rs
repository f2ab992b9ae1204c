//! Queues and jobs.

use rung_api::{Queue, WaitingJob};

use super::table::{Cell, Table, Tone};
use super::text::{bytes, clean};
use super::time;

/// So much of a job is shown in a table.
const SHOWN: usize = 200;

fn leader(queue: &Queue) -> Cell {
    match &queue.leader {
        Some(node) => node.as_str().into(),
        None if queue.error.is_some() => Cell::toned("failing", Tone::Bad),
        None => Cell::toned("none", Tone::Bad),
    }
}

fn count(jobs: u64, is_known: bool) -> Cell {
    if is_known { jobs.to_string().into() } else { "-".into() }
}

fn oldest(queue: &Queue) -> String {
    match queue.ready {
        0 => "-".to_owned(),
        _ => time::took(queue.oldest_ms),
    }
}

/// A line for each backlog that cannot be measured.
pub fn errors(queues: &[Queue]) -> String {
    let line = |it: &Queue| Some(clean(&format!("{}/{}: {}", it.app, it.name, it.error.as_ref()?)));
    queues.iter().filter_map(line).fold(String::new(), |all, line| all + &line + "\n")
}

/// A row for each queue.
pub fn list(queues: &[Queue]) -> Table {
    let headings = ["APP", "QUEUE", "LEADER", "READY", "UNACKED", "CONSUMERS", "OLDEST"];
    let mut table = Table::new(&headings);
    for queue in queues {
        table.row(vec![
            queue.app.clone().into(),
            queue.name.clone().into(),
            leader(queue),
            count(queue.ready, queue.error.is_none()),
            count(queue.unacked, !queue.unacked_unknown),
            count(queue.consumers.into(), queue.error.is_none()),
            oldest(queue).into(),
        ]);
    }
    table
}

/// One queue, with what its leader counted.
pub fn one(queue: &Queue, now_ms: u64) -> Table {
    let headings = ["LEADER", "SINCE", "READY", "UNACKED", "CONSUMERS", "OLDEST", "CAME", "DONE"];
    let mut table = Table::new(&headings);
    table.row(vec![
        leader(queue),
        time::ago(queue.since_ms, now_ms).into(),
        count(queue.ready, queue.error.is_none()),
        count(queue.unacked, !queue.unacked_unknown),
        count(queue.consumers.into(), queue.error.is_none()),
        oldest(queue).into(),
        count(queue.published, queue.source.is_none()),
        count(queue.finished, queue.source.is_none()),
    ]);
    table
}

/// Jobs that wait, the first of all before the others.
pub fn jobs(jobs: &[WaitingJob], now_ms: u64) -> Table {
    let mut table = Table::new(&["CAME", "RETURNS", "SIZE", "BODY"]);
    for job in jobs {
        table.row(vec![
            time::ago(job.at_ms, now_ms).into(),
            job.returns.to_string().into(),
            bytes(job.bytes).into(),
            beginning(&job.body).into(),
        ]);
    }
    table
}

/// Jobs that died, and why.
pub fn dead_letters(jobs: &[WaitingJob], now_ms: u64) -> Table {
    let mut table = Table::new(&["DIED", "IN", "WHY", "TIMES", "BODY"]);
    for job in jobs {
        let Some(death) = &job.died else { continue };
        table.row(vec![
            time::ago(death.at_ms, now_ms).into(),
            death.queue.clone().into(),
            death.reason.clone().into(),
            death.count.to_string().into(),
            beginning(&job.body).into(),
        ]);
    }
    table
}

fn beginning(body: &str) -> String {
    body.chars().take(SHOWN).collect()
}

#[cfg(test)]
mod tests {
    use rung_api::Death;

    use super::*;

    #[test]
    fn a_dead_letter_says_where_and_why_it_died_and_other_jobs_are_left_out() {
        let died = Death { queue: "mail".into(), reason: "rejected".into(), at_ms: 0, count: 2 };
        let job = |died| WaitingJob { at_ms: 0, returns: 0, bytes: 3, body: "a\nb".into(), died };
        let table = dead_letters(&[job(Some(died)), job(None)], 60_000).render(None, false);
        let row = table.lines().nth(1).unwrap();
        assert!(
            row.contains("mail") && row.contains("rejected") && row.ends_with("a b"),
            "{table}"
        );
        assert_eq!(table.lines().count(), 2);
    }
}
