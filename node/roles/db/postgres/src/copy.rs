//! The care of one copy: it does what the ledger says of it.
//!
//! A copy leads, follows, or holds: then it takes nothing from anybody, and what it has is
//! compared. It promises that for the next term before it says how far it is, and keeps the
//! promise over restarts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rung_proto::NodeId;
use rung_proto::api::Locale;
use rung_proto::soft::LoadedSettings;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use crate::cluster::Cluster;
use crate::home::Home;
use crate::ledger::{Ledger, Place};
use crate::life::Life;
use crate::settings::tuning::ServerSettings;

/// How soon what has failed is tried again, at first and at most.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// What has gone on for so long did not fail because of how it was begun.
const LIVED: Duration = Duration::from_secs(30);

/// The parameters of `initdb`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NewDatabase {
    /// Default: the newest installed version.
    pub major: Option<u32>,
    pub locale: Option<Locale>,
}

/// What a copy is to be.
pub struct CopyConfig {
    pub home: Home,
    /// The database, which is also the name of the user whose it is.
    pub database: String,
    pub me: NodeId,
    /// How to initialize the database, if this node may. Otherwise it clones the primary.
    pub create: Option<NewDatabase>,
    pub settings: watch::Receiver<ServerSettings>,
    /// How long replay may make no progress before the server is restarted. The timeouts of
    /// startup, `pg_rewind` and `pg_basebackup` are multiples of it.
    pub stall_timeout: Duration,
    /// What the group has agreed on, as far as this node knows.
    pub ledger: watch::Receiver<Ledger>,
    /// Whose copies count.
    pub voters: watch::Receiver<BTreeSet<NodeId>>,
    pub cluster: Arc<dyn Cluster>,
}

/// What a copy does.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Doing {
    /// It is on its way to what it should be.
    #[default]
    Changes,
    /// It was promoted, and its timeline begins there.
    Promoted { term: u64, fork: u64 },
    /// It is to lead that term, and waits until a majority of the copies has what it has.
    Waits { term: u64 },
    /// It takes clients. A commit waits for a majority of these.
    Leads { term: u64, voters: BTreeSet<NodeId> },
    /// It gets the log of that term.
    Follows { term: u64 },
    /// It takes nothing from anybody.
    Holds,
}

/// How a copy is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub doing: Doing,
    /// How many bytes of the log it has.
    pub position: u64,
    /// Why it is not further; it is tried again.
    pub problem: Option<String>,
    /// The term before which it takes nothing, if it can say so.
    #[serde(default)]
    pub promise: Option<u64>,
    /// There is little room left on its disk.
    #[serde(default)]
    pub is_full: bool,
    /// It is the primary, and no majority confirms the commits that are waiting.
    #[serde(default)]
    pub commits_stall: bool,
    /// Present while its server is serving.
    #[serde(default)]
    pub settings: Option<LoadedSettings>,
}

impl Report {
    /// Whether the copy has been with the primary of that term when it said so: nobody can
    /// have counted on it since.
    pub fn is_with(&self, term: u64) -> bool {
        match self.promise {
            Some(promise) => promise <= term,
            None => self.doing == Doing::Follows { term },
        }
    }
}

/// What a copy says that takes nothing any more from primaries before a term.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sealed {
    pub place: Place,
    /// It is the primary of the newest term, and could go on.
    pub leads: bool,
}

/// What whoever leads the group asks of a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    Report,
    /// From now on it takes nothing from primaries before that term, and says what it has.
    Seal {
        term: u64,
    },
    /// As the primary before that term it ends its server in order: all copies that it
    /// reaches have everything then.
    StepDown {
        term: u64,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Report(Report),
    Sealed(Sealed),
    /// The replica is sealed but has no usable data, because a rewind has begun. A candidate that
    /// has reached `floor` has every acknowledged commit that this replica confirmed. An older
    /// node cannot decode this and treats it as no response.
    Rewinding {
        floor: Place,
    },
    SteppedDown,
}

type Order = (Question, oneshot::Sender<Result<Answer, String>>);

/// A copy that is taken care of. Dropping it ends its server, without anybody waiting.
#[derive(Debug)]
pub struct Copy {
    report: watch::Receiver<Report>,
    orders: mpsc::Sender<Order>,
    stop: watch::Sender<bool>,
}

impl Copy {
    /// Needs a tokio runtime.
    pub fn start(config: CopyConfig) -> Self {
        let (report, stop) = (watch::Sender::new(Report::default()), watch::Sender::new(false));
        let (orders, inbox) = mpsc::channel(8);
        let (told, asked) = (report.subscribe(), stop.subscribe());
        tokio::spawn(live(config, report, inbox, asked));
        Self { report: told, orders, stop }
    }

    pub fn report(&self) -> watch::Receiver<Report> {
        self.report.clone()
    }

    /// Answers whoever leads the group.
    ///
    /// # Errors
    /// When it has no whole state, or its server does not answer. A promise may be given.
    pub async fn answer(&self, question: Question) -> Result<Answer, String> {
        let ended = || "the copy has ended".to_owned();
        if question == Question::Report {
            // What was said last counts for as long as somebody can say something else.
            self.report.has_changed().map_err(|_| ended())?;
            return Ok(Answer::Report(self.report.borrow().clone()));
        }
        let (answer, answered) = oneshot::channel();
        self.orders.send((question, answer)).await.map_err(|_| ended())?;
        answered.await.map_err(|_| ended())?
    }

    /// Ends its server, and waits until it is gone.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        // It says something for as long as it lives.
        let mut report = self.report.clone();
        while report.changed().await.is_ok() {}
    }
}

async fn live(
    config: CopyConfig,
    report: watch::Sender<Report>,
    mut orders: mpsc::Receiver<Order>,
    mut stop: watch::Receiver<bool>,
) {
    let mut ledger = config.ledger.clone();
    let mut copy = Life::new(config, report);
    let (mut pause, mut rest) = (PAUSES.0, Instant::now());
    loop {
        let now = ledger.borrow_and_update().clone();
        // What is given up here is begun again, from what is there then.
        tokio::select! {
            biased;
            () = async { drop(stop.wait_for(|stop| *stop).await) } => break,
            Some((question, answer)) = orders.recv() => {
                if answer.is_closed() {
                    // Requests that timed out in the queue must not delay the current one.
                    continue;
                }
                let done = match question {
                    Question::Report => Ok(Answer::Report(copy.report())),
                    Question::Seal { term } => copy.seal(term, &now).await,
                    Question::StepDown { term } => {
                        copy.step_down(term).await.map(|()| Answer::SteppedDown)
                    }
                };
                let _ = answer.send(done.map_err(|problem| problem.to_string()));
                rest = Instant::now();
            }
            changed = ledger.changed() => match changed {
                Ok(()) => (pause, rest) = (PAUSES.0, Instant::now()),
                Err(_) => break,
            },
            (problem, began) = async {
                sleep_until(rest).await;
                (copy.act(&now).await, rest)
            } => {
                copy.complain(problem);
                let lived = began.elapsed() > LIVED;
                pause = if lived { PAUSES.0 } else { (pause * 2).min(PAUSES.1) };
                rest = Instant::now() + pause;
            }
        }
    }
    copy.end_in_order().await;
}
