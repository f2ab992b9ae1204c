//! Commands about keys that other nodes have.

use std::collections::BTreeSet;
use std::sync::Arc;

use rung_resp::table::{self, Own, Run, Spec};
use rung_resp::{Args, OwnArgs, Partition, Refusal, Reply, Step, is};

use crate::app::State;
use crate::directory::Member;
use crate::session::errands::{Errand, Part};
use crate::session::route::{Combine, Way, way};
use crate::session::{Delay, Session};

impl Session {
    /// Whether this session is of another node, and one of the keys is not here.
    pub(super) fn is_misled(&self, spec: &Spec, args: Args) -> bool {
        let Some(origin) = self.peer.filter(|it| it.version.is_none()) else { return false };
        // A stream begins with PING, ahead of the announcement.
        if self.directory.version().is_some() && matches!(spec.run, Run::Own(Own::Ping)) {
            return false;
        }
        let is_here = |place: &usize| self.directory.is_here(args.at(*place));
        self.directory.epoch_here() != Some(origin.epoch)
            || !table::key_places(spec, args).iter().all(is_here)
    }

    pub(super) fn member(&self, number: u16) -> Member {
        self.directory.members()[usize::from(number)]
    }

    /// The first of these nodes to which there is no stream yet.
    pub(super) fn unopened(&mut self, members: impl IntoIterator<Item = u16>) -> Option<Step> {
        let others = members.into_iter().filter(|it| Some(*it) != self.directory.here());
        let is_closed = |member: &Member| !self.errands.outboxes.contains_key(member);
        let member = others.map(|number| self.member(number)).find(is_closed)?;
        Some(self.postpone(Delay::Open(member)))
    }

    pub(super) fn ask(&mut self, member: u16, args: Args, is_wanted: bool) -> Part {
        let member = self.member(member);
        self.update_link(member);
        self.tell_of_copies(member);
        self.errands.ask(member, self.local.database, args, is_wanted);
        Part::From(member)
    }

    /// A node that is asked for a client that keeps copies remembers what it was asked for.
    fn tell_of_copies(&mut self, member: Member) {
        if !std::mem::replace(&mut self.local.tracking.is_announced, true) {
            self.tracked_at.clear();
        }
        if self.local.tracking.follows_reads() && self.tracked_at.insert(member) {
            let args = OwnArgs::of(["CLIENT", "TRACKING", "ON"]);
            self.errands.ask(member, self.local.database, args.args(), false);
        }
    }

    /// Brings the session on another node up to date with this one's directory and protocol.
    fn update_link(&mut self, member: Member) {
        let Some(outbox) = self.errands.outboxes.get_mut(&member) else { return };
        let (version, protocol) = (self.directory.version(), self.local.reply.protocol);
        let has_new_version = std::mem::replace(&mut outbox.version, version) != version;
        let has_new_protocol = std::mem::replace(&mut outbox.protocol, protocol) != protocol;
        if let Some(version) = version.filter(|_| has_new_version) {
            let announcement = self.announcement(version);
            self.errands.send(member, announcement.args(), false);
        }
        if has_new_protocol {
            let hello = OwnArgs::of(["HELLO", &protocol.to_string()]);
            self.errands.send(member, hello.args(), false);
        }
    }

    /// Queues the errand of one command. Nothing may follow one that can block or be repeated.
    fn push_errand(&mut self, spec: &Spec, parts: Vec<Part>, combine: Combine) -> Option<Step> {
        let waits = spec.is(table::WAITS);
        let is_repeatable = waits || spec.is(table::GLOBAL);
        let errand = Errand { waits, is_repeatable, ..Errand::new(parts, combine) };
        self.errands.list.push_back(errand);
        is_repeatable.then_some(Step::Again)
    }

    /// Runs SCRIPT, CONFIG SET or CLIENT UNBLOCK on this node and on all nodes that have keys.
    pub(super) fn own_spread(
        &mut self,
        own: Own,
        spec: &'static Spec,
        args: Args,
        state: &mut State,
    ) -> Option<Step> {
        let (members, here) = (self.directory.members().len() as u16, self.directory.here());
        if let Some(step) = self.unopened(0..members) {
            return Some(step);
        }
        let start = self.local.reply.out.len();
        self.local.execute(spec, args, &mut state.keys);
        let mut parts = vec![Part::Said(self.local.reply.out.split_off(start))];
        let others = (0..members).filter(|member| Some(*member) != here);
        parts.extend(others.map(|member| self.ask(member, args, true)));
        let combine = match own {
            Own::Client => Combine::Sum,
            _ if is(args.at(1), "exists") => Combine::Either,
            _ => Combine::First,
        };
        self.push_errand(spec, parts, combine)
    }

    /// Has a member run a command as it is.
    pub(super) fn forward(&mut self, member: u16, spec: &Spec, args: Args) -> Option<Step> {
        if let Some(step) = self.unopened([member]) {
            return Some(step);
        }
        let parts = vec![self.ask(member, args, true)];
        self.push_errand(spec, parts, Combine::Only)
    }

    /// Has a command carried out by those who have its keys.
    pub(super) fn run_spread(
        &mut self,
        spec: &'static Spec,
        args: Args,
        state: &mut State,
    ) -> Option<Step> {
        if self.directory.members().is_empty() {
            return Some(self.postpone(Delay::Unsettled));
        }
        if matches!(spec.run, Run::Script)
            && let Some((spec, source)) = known_script(args, state)
        {
            return self.run_spread(spec, source.args(), state);
        }
        match way(spec, args, &self.directory) {
            Way::Here => self.local.execute(spec, args, &mut state.keys),
            Way::There(member) => self.forward(member, spec, args),
            Way::Apart(parts, combine) => {
                if let Some(step) = self.unopened(parts.iter().map(|(member, _)| *member)) {
                    return Some(step);
                }
                let parts = parts.iter().map(|(member, args)| {
                    if Some(*member) != self.directory.here() {
                        return self.ask(*member, args.args(), true);
                    }
                    let mut reply = Reply::new(self.local.reply.protocol);
                    // None of those that are taken apart waits.
                    let _ = state.keys.run(spec, args.args(), self.local.database, &mut reply);
                    Part::Said(reply.out)
                });
                let parts = parts.collect();
                self.push_errand(spec, parts, combine)
            }
            Way::Nowhere => {
                self.local.reply.error(&Refusal::CrossSlot.to_string());
                None
            }
        }
    }

    /// WATCH: each node looks after its own keys.
    pub(super) fn watch_spread(&mut self, args: Args, state: &mut State) -> Option<Step> {
        if self.directory.members().is_empty() {
            return Some(self.postpone(Delay::Unsettled));
        }
        let owner = |name: &[u8]| self.directory.member_of(name);
        let owners: BTreeSet<u16> = args.from(1).map(owner).collect();
        if let Some(step) = self.unopened(owners.iter().copied()) {
            return Some(step);
        }
        let mut parts = Vec::new();
        for owner in owners {
            let mut part = OwnArgs::of([args.at(0)]);
            let its_own = args.from(1).filter(|name| self.directory.member_of(name) == owner);
            its_own.for_each(|name| part.push(name));
            if Some(owner) == self.directory.here() {
                self.local.watch_here(part.args(), &mut state.keys);
            } else {
                parts.push(self.ask(owner, part.args(), true));
                self.watched_at.insert(self.member(owner));
                self.local.transaction.is_watching_elsewhere = true;
            }
        }
        // Whoever is told that it is done relies on it.
        self.errands.list.push_back(Errand::new(parts, Combine::Done));
        None
    }

    /// Other nodes forget what they watch.
    pub(super) fn unwatch_spread(&mut self, database: u8) {
        for member in std::mem::take(&mut self.watched_at) {
            self.errands.ask(member, database, OwnArgs::of(["UNWATCH"]).args(), false);
        }
    }

    /// Switches to the app's current directory. Watched keys may move, which counts as a change.
    #[inline]
    pub(super) fn follow_directory(&mut self, state: &State) {
        if Arc::ptr_eq(&state.directory, &self.directory) {
            return;
        }
        self.directory = Arc::clone(&state.directory);
        let members = self.directory.members();
        self.errands.outboxes.retain(|member, _| members.contains(member));
        self.tracked_at.retain(|member| members.contains(member));
        if self.local.transaction.is_watching() {
            self.local.transaction.break_it();
        }
    }
}

/// Other nodes may not know a script that this one was told, so they get all of it.
pub(super) fn known_script(args: Args, state: &mut State) -> Option<(&'static Spec, OwnArgs)> {
    let name = match args.at(0).to_ascii_lowercase().as_slice() {
        b"evalsha" => "eval",
        b"evalsha_ro" => "eval_ro",
        _ => {
            // A single owner remembers it for everybody, and hands it over with its keys.
            if state.directory.members().len() > 1 || state.directory.version().is_none() {
                state.keys.scripts.remember(args.at(1));
            }
            return None;
        }
    };
    let mut whole = OwnArgs::of([name.as_bytes(), state.keys.scripts.source(args.at(1))?]);
    args.from(2).for_each(|word| whole.push(word));
    Some((table::find(name.as_bytes())?, whole))
}
