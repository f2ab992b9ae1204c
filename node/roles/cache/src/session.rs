//! A session with routing: it runs each command on the nodes that own its keys.

mod apart;
pub mod errands;
mod relay;
mod route;
mod spread;

use std::collections::BTreeSet;
use std::sync::Arc;

use rung_resp::table::{self, Own, Run, Spec};
use rung_resp::{Args, EVENTS, Input, Login, Partition, Step, is};
use tokio::sync::watch;

use self::errands::Errands;
use self::relay::Origin;
pub use self::relay::{TRY_AGAIN, with_pinned_ids};
use crate::app::{App, State};
use crate::directory::{Directory, Member};
use crate::peers::Header;

/// What a command waits for after [`Step::Later`], besides the outstanding replies of other nodes.
pub enum Delay {
    /// A stream to that node.
    Open(Member),
    /// A directory in which a reachable node owns its keys.
    Unsettled,
    /// Progress of the handover: its keys have not arrived.
    Fetch(watch::Receiver<()>),
}

/// See the [module](self).
pub struct Session {
    /// The session on this node's keys.
    pub local: rung_resp::Session,
    /// Whose data it works on, once it has said who it is.
    pub app: Option<Arc<App>>,
    /// What other nodes do for it.
    pub errands: Errands,
    pub directory: Arc<Directory>,
    pub delay: Option<Delay>,
    /// Set if it is of another node.
    peer: Option<Origin>,
    /// Other nodes that watch keys for it, and those that track its reads.
    watched_at: BTreeSet<Member>,
    tracked_at: BTreeSet<Member>,
    uses_scripts: bool,
}

impl Session {
    /// With `app`, the client needs no password.
    pub fn new(id: u64, address: String, directory: Arc<Directory>, app: Option<Arc<App>>) -> Self {
        let mut local = rung_resp::Session::new(id, address);
        local.user = app.as_ref().map(|app| app.name.clone());
        let (errands, delay, peer, watched_at, tracked_at, uses_scripts) = Default::default();
        Self { local, app, errands, directory, delay, peer, watched_at, tracked_at, uses_scripts }
    }

    /// Makes it the session of another node for one of its clients.
    pub fn act_for(&mut self, header: &Header) {
        (self.local.reply.protocol, self.local.is_proxy) = (header.protocol, true);
        self.local.client = header.client.map_or(self.local.client, |(node, id)| (Some(node), id));
        self.peer = Some(Origin { epoch: header.epoch, version: None, sends_whole: false });
    }

    /// Completes a login, with the app whose password it was, if any.
    pub fn logged_in(&mut self, login: Login, app: Option<Arc<App>>) {
        let Some(app) = app else { return self.local.logged_in(login, None) };
        if !self.app.as_ref().is_some_and(|old| Arc::ptr_eq(old, &app)) {
            self.leave();
            // Streams to other nodes belong to the previous app.
            self.errands.outboxes.clear();
            self.watched_at.clear();
        }
        self.local.logged_in(login, Some((app.name.as_str(), &mut app.lock().keys)));
        self.app = Some(app);
    }

    fn leave(&mut self) {
        if let Some(app) = self.app.take() {
            self.local.leave(&mut app.lock().keys);
        }
    }

    /// Carries out what has come, up to the first thing that takes time.
    pub fn process(&mut self, input: &mut Input) -> Step {
        let Some(app) = self.app.clone() else { return self.local.process(input, None) };
        let state = &mut *app.lock();
        state.keys.acting = self.local.id;
        self.follow_directory(state);
        let step = input.process(self, |it| &mut it.local, |it, args, _| it.run(args, state));
        // RESET logs the client out.
        self.app.take_if(|_| self.local.user.is_none());
        step
    }

    /// Makes the current command run again after a delay.
    pub fn postpone(&mut self, delay: Delay) -> Step {
        self.delay = Some(delay);
        Step::Later
    }

    /// Runs a command, and puts its reply behind those that other nodes still owe.
    #[inline]
    fn run(&mut self, args: Args, state: &mut State) -> Option<Step> {
        let (start, errands) = (self.local.reply.out.len(), self.errands.list.len());
        let (database, muted) = (self.local.database, self.local.mute());
        let mut step = self.command(args, state);
        if let Some(muted) = muted
            && self.local.unmute(muted, args, &mut step)
        {
            self.errands.list.iter_mut().skip(errands).for_each(|errand| errand.is_muted = true);
        }
        if !self.watched_at.is_empty() && !self.local.transaction.is_watching_elsewhere {
            self.unwatch_spread(database);
        }
        if !self.errands.list.is_empty() && self.local.reply.out.len() > start {
            self.errands.say(self.local.reply.out.split_off(start));
        }
        step
    }

    fn command(&mut self, args: Args, state: &mut State) -> Option<Step> {
        if self.peer.is_some() && args.at(0) == relay::VIEW {
            return self.announced(args);
        }
        let spec = self.local.resolve(args, &mut state.keys)?;
        if matches!(spec.run, Run::Script) && self.yields_before_script() {
            return Some(Step::Later);
        }
        if self.is_misled(spec, args) {
            return Some(self.postpone(Delay::Unsettled));
        }
        if state.handover.is_active()
            && !self.local.transaction.queues(spec)
            && !self.has_keys(spec, args, state)
        {
            return Some(self.postpone(Delay::Fetch(state.handover.progress())));
        }
        if !self.local.begin(spec, args, &mut state.keys) {
            return None;
        }
        if self.peer.is_some()
            && (self.part_veto()(spec).is_some() || spec.is(table::WAITS) && self.is_relaying())
        {
            self.local.reply.error(&relay::try_again(spec, args));
            return None;
        }
        match spec.run {
            Run::Own(own) => self.route_own(own, spec, args, state),
            _ if self.is_spread() => self.run_spread(spec, args, state),
            _ => self.local.execute(spec, args, &mut state.keys),
        }
    }

    /// Whether other nodes have some of the keys, and it is on this one to ask them.
    #[inline]
    fn is_spread(&self) -> bool {
        !self.directory.is_all_here() && (self.peer.is_none() || self.is_relaying())
    }

    /// Runs a command without keys outside a transaction. Some involve other nodes.
    fn route_own(
        &mut self,
        own: Own,
        spec: &'static Spec,
        args: Args,
        state: &mut State,
    ) -> Option<Step> {
        let (is_spread, has_one_owner) = (self.is_spread(), self.directory.members().len() == 1);
        match own {
            // A subscriber must find what the client wrote before it published.
            Own::Publish | Own::Spublish | Own::Exec if self.publishes_early(own) => {
                Some(Step::Later)
            }
            Own::Exec => self.exec(state),
            Own::Watch if is_spread && self.local.transaction.queued().is_none() => {
                self.watch_spread(args, state)
            }
            Own::Script if is_spread => self.own_spread(own, spec, args, state),
            Own::Client | Own::Config
                if is_spread && self.peer.is_none() && concerns_owners(args) =>
            {
                self.own_spread(own, spec, args, state)
            }
            Own::Info if is_spread && has_one_owner && self.local.cluster.is_none() => {
                self.forward(0, spec, args)
            }
            _ => self.local.execute(spec, args, &mut state.keys),
        }
    }

    /// Whether a command would publish while other nodes still run earlier ones.
    fn publishes_early(&self, own: Own) -> bool {
        let mut queued = self.local.transaction.queued().unwrap_or_default().iter();
        !self.errands.list.is_empty()
            && (own != Own::Exec || queued.any(|(spec, _)| spec.name.ends_with("publish")))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Whether a CLIENT or CONFIG command also takes effect on the nodes that have keys.
fn concerns_owners(args: Args) -> bool {
    let sets_events = args.from(2).any(|word| is(word, EVENTS));
    is(args.at(1), "unblock") || is(args.at(1), "set") && sets_events
}
