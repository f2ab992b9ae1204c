//! A round notes the time, confirms the newest commit with a quorum, and uploads the log through
//! that commit. The backup is then complete up to the noted time.

use std::time::Duration;

use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure};
use rung_shard::{Cancel, ReadLevel, Shard};

pub const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub struct Round {
    /// Everything that was acknowledged before this time is at or below `sequence`.
    pub started_ms: u64,
    pub sequence: u64,
    pub log_index: u64,
    /// Whether to write a marker even if nothing has changed.
    pub is_flush: bool,
}

impl Round {
    pub async fn begin(shard: &Shard, is_flush: bool) -> Result<Self, Failure> {
        let (started_ms, cancel) = (now_ms(), Cancel::new());
        let unconfirmed = || Failure::new(Code::NoQuorum, "the newest commit cannot be confirmed");
        // A linearizable read may succeed without a quorum, and a primary that was fenced for a
        // recovery may still reach the backup target.
        let confirmed = shard.group().read_barrier(CONFIRM_TIMEOUT).await;
        confirmed.map_err(|error| unconfirmed().because(error))?;
        let read = shard.read(ReadLevel::Any, CONFIRM_TIMEOUT, &cancel, |_, _| ());
        let ((), token) = read.await.map_err(|error| unconfirmed().because(error))?;
        let log_index = shard.group().status().borrow().applied.map_or(0, |it| it.index);
        Ok(Self { started_ms, sequence: token.sequence, log_index, is_flush })
    }
}
