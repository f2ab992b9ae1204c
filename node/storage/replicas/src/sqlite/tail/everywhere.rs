//! Tails of all nodes: each lists and shows its own.

use std::time::Duration;

use futures_util::future::join_all;
use rung_api::{Tail, TailPage, TailReplayed};
use rung_host::cluster::protocol::service;
use rung_proto::{Code, Failure, NodeId};
use serde::{Deserialize, Serialize};

use super::{DIRECTORY, list, page, replay};
use crate::local::replicas::Storage;

const ASK: Duration = Duration::from_secs(5);
/// Lines that are shown.
const LINES: usize = 1_000;

/// What nodes ask each other about their tails.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    List,
    Show { file: String },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Tails(Vec<Tail>),
    Page(Box<TailPage>),
}

/// Answers a question about the tails here. It reads files.
///
/// # Errors
/// When there is no such tail.
pub fn answer(storage: &Storage, question: &Question) -> Result<Answer, Failure> {
    let dir = storage.host.data.join(DIRECTORY);
    match question {
        Question::List => Ok(Answer::Tails(list(&dir, storage.host.name()))),
        Question::Show { file } => {
            let mut page = page(&dir, file, LINES)?;
            storage.host.name().clone_into(&mut page.tail.node);
            Ok(Answer::Page(Box::new(page)))
        }
    }
}

async fn here(storage: &Storage, question: Question) -> Result<Answer, Failure> {
    let here = storage.clone();
    let answered = tokio::task::spawn_blocking(move || answer(&here, &question)).await;
    answered.unwrap_or_else(|error| {
        Err(Failure::new(Code::Internal, "the tail files could not be read").because(error))
    })
}

/// The tails of a database on all nodes that answer.
///
/// # Errors
/// When those here cannot be read.
pub async fn of_database(storage: &Storage, database: &str) -> Result<Vec<Tail>, Failure> {
    let Answer::Tails(mut tails) = here(storage, Question::List).await? else {
        return Ok(Vec::new());
    };
    let members = storage.host.membership.view();
    let others =
        members.active().map(|member| member.node).filter(|other| *other != storage.host.id);
    for told in join_all(others.map(|other| ask(storage, other, Question::List))).await {
        if let Some(Answer::Tails(told)) = told {
            tails.extend(told);
        }
    }
    tails.retain(|tail| tail.database == database);
    Ok(tails)
}

/// What a tail consists of, wherever it is.
///
/// # Errors
/// When no node that answers has it.
pub async fn show(storage: &Storage, database: &str, file: &str) -> Result<TailPage, Failure> {
    let tails = of_database(storage, database).await?;
    let Some(tail) = tails.iter().find(|tail| tail.file == file) else {
        let what = format!("no reachable node has a tail file {file} of {database}");
        return Err(Failure::new(Code::NotFound, what).next("`ctl db tail ls` lists them"));
    };
    let question = Question::Show { file: file.to_owned() };
    if tail.node == storage.host.name() {
        return match here(storage, question).await? {
            Answer::Page(page) => Ok(*page),
            Answer::Tails(_) => Err(Failure::new(Code::Internal, "unexpected response type")),
        };
    }
    let owner = storage.host.control.state().node_named(&tail.node).map(|node| node.id);
    let answered = match owner {
        Some(owner) => ask(storage, owner, question).await,
        None => None,
    };
    match answered {
        Some(Answer::Page(page)) => Ok(*page),
        _ => Err(Failure::new(
            Code::Unreachable,
            format!("{} did not return the tail file", tail.node),
        )
        .next("try again, or run the command on that node")),
    }
}

async fn ask(storage: &Storage, other: NodeId, question: Question) -> Option<Answer> {
    let log = |error: &_| tracing::debug!(%other, %error, "a node did not report its tail files");
    storage.host.ask(other, service::TAILS, &question, ASK).await.inspect_err(log).ok()
}

/// Replays a tail that is on this node's machine; the primary must be here as well.
///
/// # Errors
/// See [`replay`].
pub async fn replay_here(
    storage: &Storage,
    database: &str,
    file: &str,
) -> Result<TailReplayed, Failure> {
    replay(storage, database, file).await
}
