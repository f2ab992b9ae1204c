//! The points from which a session can resume on another primary.

use serde::{Deserialize, Serialize};

use crate::state::State;

/// A point between two requests at which a session has no other state than this.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The bytes of requests that precede it.
    pub input: u64,
    pub database: u8,
    pub protocol: u8,
}

/// Output up to the reply of a write. It is committed with the write, so that the next primary
/// can deliver it instead of executing the request again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Receipt {
    pub connection: u64,
    /// The bytes of requests up to the end of the write.
    pub input: u64,
    /// The bytes of output that precede `output`.
    pub offset: u64,
    #[serde(with = "serde_bytes")]
    pub output: Vec<u8>,
    pub checkpoint: Option<Checkpoint>,
}

impl Receipt {
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.output.len() as u64)
    }
}

impl State {
    /// The writes of a pipeline share one receipt.
    pub(crate) fn keep_receipt(&mut self, receipt: Receipt) {
        match self.receipts.last_mut() {
            Some(last) if last.connection == receipt.connection && last.end() == receipt.offset => {
                last.output.extend(receipt.output);
                (last.input, last.checkpoint) = (receipt.input, receipt.checkpoint);
            }
            _ => self.receipts.push(receipt),
        }
    }
}
