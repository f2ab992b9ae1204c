//! What nodes ask each other about scrubs.

use std::time::Duration;

use bytes::Bytes;
use rung_api::soft;
use rung_api::{ScrubRequested, ScrubStarted};
use rung_host::cluster::protocol::service;
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure, GroupId, NodeId, encoding};
use rung_shard::{Cancel, CopyState, ReadLevel, ScrubPart, Shard};
use rung_transport::{CallRefusal, IncomingCall};
use serde::{Deserialize, Serialize};

use super::judge::Found;
use super::{Asked, ScrubMessage, bytes_per_second};
use crate::backup::not_found;
use crate::local::replicas::Storage;

/// How long a check of a whole copy may take.
pub const CHECK: Duration = Duration::from_secs(120);
const START: Duration = Duration::from_secs(5);

/// One node's question to another, or to itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScrubRequest {
    /// To the primary: begin one.
    Start { group: GroupId, rate: u64 },
    /// What it found of the pages of a mark.
    Part { group: GroupId, scrub: u64, first: u32 },
    /// Whether its copy is sound by itself.
    Check { group: GroupId },
    /// From the primary: its copy is damaged, which the mark with this number showed.
    Condemn { group: GroupId, scrub: u64, first: u32, what: String },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScrubReply {
    Started(u64),
    Part(Option<PartForm>),
    Checked(Option<bool>),
    Done,
}

/// What a copy found, on the wire.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartForm {
    #[serde(with = "serde_bytes")]
    position: Vec<u8>,
    /// Nothing: the pages cannot be read.
    #[serde(with = "serde_bytes")]
    hash: Option<Vec<u8>>,
    is_damage: bool,
}

impl PartForm {
    fn of(part: &ScrubPart) -> Self {
        let is_damage = part.hash.as_ref().is_err_and(|unread| unread.is_damage);
        let hash = part.hash.as_ref().ok().map(|hash| hash.to_vec());
        Self { position: part.position.to_vec(), hash, is_damage }
    }

    /// Who sends nonsense says nothing.
    pub fn found(self) -> Found {
        let position = <[u8; 32]>::try_from(self.position);
        let hash = self.hash.map(<[u8; 32]>::try_from);
        match (position, hash) {
            (Ok(position), Some(Ok(hash))) => Found::Pages { position, hash },
            (_, None) if self.is_damage => Found::Unreadable,
            _ => Found::Silent,
        }
    }
}

/// Asks another node, or this one.
///
/// # Errors
/// It did not answer, or refused.
pub async fn ask(
    storage: &Storage,
    to: NodeId,
    request: &ScrubRequest,
    deadline: Duration,
) -> Result<ScrubReply, Failure> {
    storage.host.ask(to, service::DATABASE_SCRUB, request, deadline).await.map_err(|error| {
        Failure::new(Code::Unreachable, "the node did not respond to a scrub request")
            .because(error)
    })
}

/// Starts a scrub on the primary of each shard of a database.
///
/// # Errors
/// There is no such database, or no primary.
pub async fn start(
    storage: &Storage,
    database: &str,
    request: ScrubRequested,
) -> Result<ScrubStarted, Failure> {
    let groups = storage.host.control.state().databases.get(database).map(|it| it.groups());
    let groups = groups.ok_or_else(|| not_found(database))?;
    let rate = request.bytes_per_second.unwrap_or_else(|| bytes_per_second(storage)).max(1);
    let mut started = ScrubStarted { id: u64::MAX, other_shards: groups.len().saturating_sub(1) };
    for group in groups {
        let leader =
            storage.host.consensus.group(group).and_then(|group| group.status().borrow().leader);
        let primary = leader.or_else(|| Some(storage.host.view().primary(group)?.0));
        let primary = primary.ok_or_else(|| {
            Failure::new(Code::Unreachable, format!("{database} has no primary"))
                .next("`ctl status`")
        })?;
        match ask(storage, primary, &ScrubRequest::Start { group, rate }, START).await? {
            ScrubReply::Started(id) => started.id = started.id.min(id),
            _ => return Err(Failure::new(Code::Internal, "unexpected response from the primary")),
        }
    }
    Ok(started)
}

/// Answers another node.
///
/// # Errors
/// This node has no such copy, or is not to be asked this.
pub async fn serve(storage: &Storage, call: IncomingCall) -> Result<Bytes, CallRefusal> {
    let request = encoding::decode(&call.body).map_err(|error| {
        Failure::new(Code::Usage, "a scrub request cannot be decoded").because(error)
    })?;
    let reply = answer(storage, call.from.node, request).await?;
    Ok(Bytes::from(encoding::encode(&reply)))
}

async fn answer(
    storage: &Storage,
    from: NodeId,
    request: ScrubRequest,
) -> Result<ScrubReply, Failure> {
    let group = match &request {
        ScrubRequest::Start { group, .. }
        | ScrubRequest::Part { group, .. }
        | ScrubRequest::Check { group }
        | ScrubRequest::Condemn { group, .. } => *group,
    };
    let (shard, problem) = storage.replica(group).map_or((None, None), |it| (it.shard, it.problem));
    // A replica closes itself at a wrong checksum, which can be before the primary polls it.
    if let Some((soft::CopyState::Broken, _)) = problem {
        let damaged = PartForm { position: Vec::new(), hash: None, is_damage: true };
        match request {
            ScrubRequest::Part { .. } => return Ok(ScrubReply::Part(Some(damaged))),
            ScrubRequest::Condemn { .. } => return Ok(ScrubReply::Done),
            _ => {}
        }
    }
    let shard = shard.ok_or_else(|| {
        Failure::new(Code::Precondition, "this node has no replica of the database")
    })?;
    Ok(match request {
        ScrubRequest::Start { rate, .. } => {
            if !shard.state().borrow().is_primary() {
                return Err(Failure::new(Code::Precondition, "this node is not the primary"));
            }
            let id = now_ms();
            let scrubber = storage.scrubbers.borrow().get(&group).cloned();
            let start = ScrubMessage::Start(Asked { id, rate });
            if scrubber.is_none_or(|scrubber| scrubber.try_send(start).is_err()) {
                let what = "the scrubber is busy or restarting";
                return Err(Failure::new(Code::Unreachable, what).next("try again"));
            }
            ScrubReply::Started(id)
        }
        ScrubRequest::Part { scrub, first, .. } => {
            ScrubReply::Part(shard.scrubbed(scrub, first).as_ref().map(PartForm::of))
        }
        ScrubRequest::Check { .. } => ScrubReply::Checked(is_sound(&shard).await),
        ScrubRequest::Condemn { scrub, first, what, .. } => {
            // Only whom the log follows may say so, and only of what was compared here.
            let leader = shard.group().status().borrow().leader;
            if leader != Some(from) || shard.scrubbed(scrub, first).is_none() {
                return Err(Failure::new(
                    Code::Precondition,
                    "these pages were not compared on this node",
                ));
            }
            if !matches!(*shard.state().borrow(), CopyState::Stopped(_)) {
                shard.condemn(what);
            }
            ScrubReply::Done
        }
    })
}

/// Whether SQLite finds the whole copy in order; nothing when it could not look.
async fn is_sound(shard: &Shard) -> Option<bool> {
    let cancel = Cancel::new();
    let check = shard.read(ReadLevel::Any, CHECK, &cancel, |executor, turn| {
        if !turn.may_block() {
            turn.move_to_thread();
            return None;
        }
        let check = executor
            .connection()
            .query_row("PRAGMA integrity_check(1)", [], |row| row.get::<_, String>(0));
        match check {
            Ok(found) => Some(found == "ok"),
            Err(error) => match error.sqlite_error_code() {
                Some(rusqlite::ErrorCode::DatabaseCorrupt | rusqlite::ErrorCode::NotADatabase) => {
                    Some(false)
                }
                _ => None,
            },
        }
    });
    check.await.ok().and_then(|(sound, _)| sound)
}
