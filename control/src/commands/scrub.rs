//! Comparing all copies of a database.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rung_api::ScrubRequested;
use rung_api::endpoints::ScrubDatabase;
use rung_api::soft::ScrubStatus;
use rung_proto::{Code, Failure};

use crate::args::Patience;
use crate::client::Client;
use crate::output::{Exit, Screen, Trouble};

const LOOK: Duration = Duration::from_millis(300);

/// Begins a scrub, waits until it has ended, and shows what it found.
pub async fn run(
    screen: &Screen,
    client: &Client,
    database: &str,
    rate: u64,
    patience: Patience,
) -> Result<Exit, Trouble> {
    let until = Instant::now() + patience.timeout();
    let request = ScrubRequested { bytes_per_second: Some(rate << 20) };
    let started = client.call(ScrubDatabase::new(database), &request).await?;
    let mut by_shard = BTreeMap::new();
    let ended = loop {
        tokio::time::sleep(LOOK).await;
        let status = client.status().await;
        let shards = status.map(|status| status.db).unwrap_or_default();
        let scrubs = shards.into_iter().filter(|shard| shard.database == database);
        let scrubs = scrubs.filter_map(|shard| Some((shard.shard, shard.scrub?)));
        by_shard.extend(scrubs.filter(|(_, scrub)| scrub.id >= started.id));
        let last = by_shard.values().cloned().reduce(combine);
        match &last {
            Some(scrub) if !scrub.running && by_shard.len() > started.other_shards => {
                break scrub.clone();
            }
            _ if Instant::now() >= until => return Err(not_ended(database, last.as_ref()).into()),
            _ => {}
        }
    };
    screen.show(
        &ended,
        |ended| ended.damage.clone(),
        |ended| {
            let (done, pages) = (ended.pages_done, ended.pages);
            let found = ended.damage.iter().map(|line| format!("{line}\n"));
            format!("{done} of {pages} pages compared\n{}", found.collect::<String>())
        },
    );
    if let Some(problem) = &ended.problem {
        screen.note(problem);
    }
    let is_whole =
        ended.damage.is_empty() && ended.problem.is_none() && ended.pages_done == ended.pages;
    Ok(if is_whole { Exit::Done } else { Exit::Failed })
}

/// The scrubs of two shards as one.
fn combine(mut total: ScrubStatus, next: ScrubStatus) -> ScrubStatus {
    total.running |= next.running;
    total.undecided |= next.undecided;
    total.pages += next.pages;
    total.pages_done += next.pages_done;
    total.damage.extend(next.damage);
    total.problem = total.problem.or(next.problem);
    total
}

fn not_ended(database: &str, last: Option<&ScrubStatus>) -> Failure {
    let done = last.map_or((0, 0), |scrub| (scrub.pages_done, scrub.pages));
    Failure::new(Code::OutcomeUnknown, format!("the scrub of {database} has not finished"))
        .because(format!("{} of {} pages were compared", done.0, done.1))
        .next("the scrub continues; see `ctl db show` and `ctl doctor` for its results")
}
