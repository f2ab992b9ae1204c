//! Sessions of other nodes, and commands that arrive while slots move.
//!
//! A node announces its directory on each stream. A receiver with an older one waits. A receiver
//! with a newer one relays the commands to the current owners, which keeps a pipeline in order.
//! Blocking commands and parts of commands about all keys are refused instead, and the sender
//! repeats them.

use std::sync::atomic::Ordering;

use rung_resp::table::{self, Own, Run, Spec};
use rung_resp::{Args, OwnArgs, Step};

use crate::app::State;
use crate::directory::Version;
use crate::session::{Delay, Session};

/// Announces a directory. Clients cannot send it.
pub const VIEW: &[u8] = b"rung.view";
pub const TRY_AGAIN: &str =
    "TRYAGAIN the cache nodes changed while the command ran on several of them; repeat it";

/// The refusal of a command. That of an XREAD ends with its IDs, because this node may have pinned
/// a `$` while the command was blocked.
pub(super) fn try_again(spec: &Spec, args: Args) -> String {
    let keys = table::key_places(spec, args);
    let ids = args.from(args.len() - keys.len());
    let is_id = |id: &[u8]| !id.is_empty() && id.iter().all(|it| matches!(it, b'0'..=b'9' | b'-'));
    let ids: Option<Vec<_>> =
        ids.map(|id| is_id(id).then(|| String::from_utf8_lossy(id))).collect();
    match ids.filter(|_| spec.name == "xread") {
        Some(ids) => format!("{TRY_AGAIN} {}", ids.join(" ")),
        None => TRY_AGAIN.to_owned(),
    }
}

/// An XREAD with the IDs from its [refusal](try_again), if that has some.
pub fn with_pinned_ids(args: Args, refusal: &[u8]) -> Option<OwnArgs> {
    let ids = refusal.get(1 + TRY_AGAIN.len()..)?.trim_ascii_end().strip_prefix(b" ")?;
    let ids = Vec::from_iter(ids.split(|byte| *byte == b' '));
    let mut pinned =
        OwnArgs::of(args.from(0).take(args.len().checked_sub(2 * ids.len())? + ids.len()));
    ids.into_iter().for_each(|id| pinned.push(id));
    Some(pinned)
}

/// The node on whose behalf a session runs.
#[derive(Clone, Copy)]
pub struct Origin {
    /// The epoch that it expects this node to have, for clusters without versioned directories.
    pub epoch: u64,
    pub version: Option<Version>,
    /// Its directory has one member, so that it sends whole commands and no parts.
    pub sends_whole: bool,
}

impl Session {
    /// The announcement of this session's directory.
    pub(super) fn announcement(&self, version: Version) -> OwnArgs {
        let numbers = [version.index, version.digest, self.directory.members().len() as u64];
        let [index, digest, members] = numbers.map(|number| number.to_string().into_bytes());
        OwnArgs::of([VIEW, &index, &digest, &members])
    }

    pub(super) fn announced(&mut self, args: Args) -> Option<Step> {
        let number = |place| std::str::from_utf8(args.get(place)?).ok()?.parse::<u64>().ok();
        let (Some(index), Some(digest), Some(members), Some(origin)) =
            (number(1), number(2), number(3), &mut self.peer)
        else {
            return Some(Step::Close);
        };
        let theirs = Version { index, digest };
        if self.directory.version().is_none_or(|ours| theirs.is_newer_than(ours)) {
            return Some(self.postpone(Delay::Unsettled));
        }
        (origin.version, origin.sends_whole) = (Some(theirs), members == 1);
        self.local.reply.ok();
        None
    }

    /// Marks the app as blocking at the session's first script. The session of another node then
    /// yields once, so that its link leaves the mesh thread before the script runs.
    pub(super) fn yields_before_script(&mut self) -> bool {
        let Some(app) = self.app.as_ref().filter(|_| !self.uses_scripts) else { return false };
        app.may_block.store(true, Ordering::Relaxed);
        self.uses_scripts = true;
        self.peer.is_some()
    }

    /// Whether the session is of a node that announces its directory.
    pub fn has_versioned_origin(&self) -> bool {
        self.peer.is_some_and(|origin| origin.version.is_some())
    }

    /// Whether the session is of a node that routes by an older directory.
    pub(super) fn is_relaying(&self) -> bool {
        let versions = self.peer.and_then(|origin| origin.version).zip(self.directory.version());
        versions.is_some_and(|(theirs, ours)| !ours.is_same(theirs))
    }

    /// Returns the error for a command that is one part of several that no longer add up.
    pub(super) fn part_veto(&self) -> impl Fn(&Spec) -> Option<&'static str> + use<> {
        let is_outdated = self.peer.is_some_and(|it| !it.sends_whole) && self.is_relaying();
        move |spec: &Spec| {
            (is_outdated && spec.is(table::GLOBAL) && spec.name != "scan").then_some(TRY_AGAIN)
        }
    }

    /// Whether the keys that a command or a transaction uses on this node have arrived.
    pub(super) fn has_keys(&self, spec: &Spec, args: Args, state: &mut State) -> bool {
        if !matches!(spec.run, Run::Own(Own::Exec)) {
            return state.has_keys_of(spec, args);
        }
        let queued = self.local.transaction.queued().unwrap_or_default().iter();
        queued.filter(|(spec, args)| !state.has_keys_of(spec, args.args())).count() == 0
    }
}
