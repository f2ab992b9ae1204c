//! Applies commits that the primary acknowledged to a client, but could not announce any more.

use rung_pages::Entry;

use crate::capture::payload::{self, Content, Payload};
use crate::shard::Shard;
use crate::token::Token;

impl Shard {
    /// Starts to apply the log up to `token`, if this replica has received that much.
    ///
    /// The token must come from a replica's response. One that a client supplies could name an
    /// entry that no quorum has.
    pub async fn apply_acknowledged(&self, token: Token) {
        if self.check_token(&token).is_err() || self.position().sequence >= token.sequence {
            return;
        }
        // A skipped entry can have the same sequence number, but it precedes the acknowledged
        // one and is therefore committed too.
        let is_committed =
            |bytes: &[u8]| completed_by(bytes) == Some((token.epoch, token.sequence));
        if let Err(error) = self.group().commit_acknowledged(token.epoch, is_committed).await {
            tracing::debug!(%error, "cannot search the log for an acknowledged commit");
        }
    }
}

/// The epoch and sequence number of the commit whose last part this payload is.
fn completed_by(bytes: &[u8]) -> Option<(u64, u64)> {
    let Payload { epoch, content: Content::Entry(entry), .. } = payload::decode(bytes)? else {
        return None;
    };
    let Entry::Pages(part) = Entry::decode(entry).ok()? else { return None };
    part.is_last().then_some((epoch, part.position.sequence))
}
