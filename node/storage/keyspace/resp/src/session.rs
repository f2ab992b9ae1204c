//! What a connection has said so far, and what its next command does.

mod about;
mod apart;
mod clients;
mod cluster;
mod config;
mod info;
mod listening;
mod relay;
pub mod resume;
mod spread;
mod steps;
mod tracking;
mod transaction;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use crate::app::{App, State, now};
use crate::arrivals;
use crate::call::is;
use crate::channels::Message;
use crate::commands::keys::DATABASES;
use crate::directory::Directory;
use crate::errands::Errands;
use crate::links::Header;
use crate::number::integer;
use crate::reply::Reply;
use crate::request::{Args, Progress, parse};
pub use crate::session::apart::Commands;
pub use crate::session::clients::ClientInfo;
use crate::session::clients::Replies;
pub use crate::session::info::Statistics;
use crate::session::listening::{Listening, Target};
use crate::session::relay::Origin;
pub use crate::session::relay::TRY_AGAIN;
use crate::session::resume::Resumable;
pub use crate::session::steps::{Input, Step, Waiting};
use crate::session::tracking::Tracking;
use crate::session::transaction::Transaction;
use crate::table::{self, Own, Run, Spec};
use crate::waiters::Waiter;

/// Commands that are carried out before others get their turn.
const AT_ONCE: usize = 64;
/// Replies are sent when they are that long, whatever else there is to do.
const REPLIES: usize = 256 * 1024;

/// See the [module](self).
pub struct Session {
    pub id: u64,
    /// Whose data it works on, once it has said who it is.
    pub app: Option<Arc<App>>,
    pub reply: Reply,
    /// What other nodes do for it.
    pub errands: Errands,
    pub directory: Arc<Directory>,
    /// Where it is connected to, if it is for a client of Redis Cluster.
    pub cluster: Option<SocketAddr>,
    /// Set if the key space is durable.
    pub resumable: Option<Resumable>,
    /// Set if it is of another node.
    peer: Option<Origin>,
    database: u8,
    transaction: Transaction,
    listening: Listening,
    tracking: Tracking,
    info: ClientInfo,
    replies: Replies,
    /// The commands of a transaction are running.
    is_in_exec: bool,
    uses_scripts: bool,
}

impl Session {
    pub fn new(id: u64, address: String, directory: Arc<Directory>) -> Self {
        Self {
            id,
            app: None,
            reply: Reply::new(2),
            errands: Errands::default(),
            directory,
            cluster: None,
            resumable: None,
            peer: None,
            database: 0,
            transaction: Transaction::default(),
            listening: Listening::default(),
            tracking: Tracking::default(),
            info: ClientInfo { address, since: now(), protocol: 2, ..ClientInfo::default() },
            replies: Replies::On,
            is_in_exec: false,
            uses_scripts: false,
        }
    }

    /// The session of somebody who needs no password.
    pub fn of_operator(id: u64, app: Arc<App>, directory: Arc<Directory>) -> Self {
        let mut session = Self::new(id, "ctl".to_owned(), directory);
        session.app = Some(app);
        session
    }

    /// The session of another node for one of its clients.
    pub fn of_peer(id: u64, app: Arc<App>, directory: Arc<Directory>, header: &Header) -> Self {
        let mut session = Self::new(id, String::new(), directory);
        session.reply.protocol = header.protocol;
        let Header { epoch, client, .. } = *header;
        session.peer = Some(Origin { epoch, version: None, sends_whole: false, client });
        session.app = Some(app);
        session
    }

    /// Carries out what has come, up to the first thing that takes time.
    pub fn process(&mut self, input: &mut Input) -> Step {
        if input.buffer.len() < input.needed {
            return Step::Read;
        }
        let Some(app) = self.app.clone() else {
            return self.next(input, None).unwrap_or(Step::Again);
        };
        let mut state = app.lock();
        state.acting = self.id;
        self.follow_directory(&state);
        for _ in 0..AT_ONCE {
            if let Some(step) = self.next(input, Some(&mut state)) {
                return step;
            }
            // After RESET it is a stranger, to whom the lock gives nothing.
            if self.app.is_none() || self.reply.out.len() > REPLIES {
                break;
            }
        }
        Step::Again
    }

    #[inline]
    fn next(&mut self, input: &mut Input, state: Option<&mut State>) -> Option<Step> {
        let Input { buffer, done, last, needed, spans, discarded } = input;
        *last = *done;
        let said = self.reply.out.len();
        match parse(buffer, *done, self.app.is_none(), spans) {
            Ok(Progress::Whole(end)) => {
                *done = end;
                let args = Args::new(buffer, spans);
                let step = match state {
                    _ if args.len() == 0 => None,
                    Some(state) if self.resumable.is_some() => {
                        let run = |this: &mut Self, state: &mut State| this.run(args, Some(state));
                        self.with_receipt(*discarded + end as u64, state, run)
                    }
                    state => self.run(args, state),
                };
                if step.as_ref().is_some_and(Step::repeats_command) {
                    *done = *last;
                }
                if !self.errands.list.is_empty() && self.reply.out.len() > said {
                    let reply = self.reply.out.split_off(said);
                    self.errands.say(reply);
                }
                step
            }
            Ok(Progress::Needs(bytes)) => {
                *needed = bytes;
                Some(Step::Read)
            }
            Err(error) => {
                self.reply.error(&format!("ERR {error}"));
                Some(Step::Close)
            }
        }
    }

    #[inline]
    fn run(&mut self, args: Args, state: Option<&mut State>) -> Option<Step> {
        match self.replies {
            Replies::On => self.command(args, state),
            Replies::Off | Replies::SkipNext => self.muted_command(args, state),
        }
    }

    fn command(&mut self, args: Args, state: Option<&mut State>) -> Option<Step> {
        if self.peer.is_some()
            && args.at(0) == arrivals::WORD
            && let Some(state) = state
        {
            return self.arrive(args, state);
        }
        if self.peer.is_some() && args.at(0) == relay::VIEW {
            return self.announced(args);
        }
        let spec = match find(args) {
            Ok(spec) => spec,
            Err(error) => {
                return self.refuse(args, state, &error);
            }
        };
        let Some(state) = state else { return self.stranger(spec, args) };
        if self.reply.protocol == 2 && self.listening.is_listening() && !may_listeners(spec) {
            let text = format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context",
                spec.name
            );
            self.reply.error(&text);
            return None;
        }
        if matches!(spec.run, Run::Script) && self.yields_before_script() {
            return Some(Step::Later);
        }
        if self.is_misled(spec, args) {
            return Some(Step::Unsettled);
        }
        if state.handover.is_active()
            && !self.transaction.queues(spec)
            && !self.has_keys(spec, args, state)
        {
            return Some(Step::Fetch(state.handover.progress()));
        }
        self.tracking.begin(spec, self.transaction.queued().is_some());
        if self.transaction.queues(spec) {
            self.queue(spec, args);
            return None;
        }
        if self.tracking.is_on() {
            self.note_read(spec, args, state);
        }
        if self.peer.is_some()
            && (self.is_outdated_part(spec) || spec.is(table::WAITS) && self.is_relaying())
        {
            self.reply.error(TRY_AGAIN);
            return None;
        }
        match spec.run {
            Run::Data(_) | Run::Script if self.is_spread() => self.run_spread(spec, args, state),
            Run::Data(_) | Run::Script => self.run_here(spec, args, state),
            Run::Own(own) => self.route_own(own, spec, args, state),
        }
    }

    /// Whether other nodes have some of the keys, and it is on this one to ask them.
    #[inline]
    fn is_spread(&self) -> bool {
        !self.directory.is_all_here() && (self.peer.is_none() || self.is_relaying())
    }

    /// Runs a command without keys outside a transaction. Some involve other nodes.
    fn route_own(&mut self, own: Own, spec: &Spec, args: Args, state: &mut State) -> Option<Step> {
        let has_one_owner = self.directory.members().len() == 1;
        match own {
            // A subscriber must find what the client wrote before it published.
            Own::Publish | Own::Spublish | Own::Exec if self.publishes_early(own) => {
                Some(Step::Later)
            }
            Own::Script if self.is_spread() => self.own_spread(own, spec, args, state),
            Own::Client | Own::Config
                if self.is_spread() && self.peer.is_none() && concerns_owners(args) =>
            {
                self.own_spread(own, spec, args, state)
            }
            Own::Info if self.is_spread() && has_one_owner && self.cluster.is_none() => {
                self.forward(0, spec, args)
            }
            _ if is_subscription(own) => self.own(own, args, state).or(Some(Step::Subscribed)),
            _ => self.own(own, args, state),
        }
    }

    /// Whether a command would publish while other nodes still run earlier ones.
    fn publishes_early(&self, own: Own) -> bool {
        let mut queued = self.transaction.queued().unwrap_or_default().iter();
        !self.errands.list.is_empty()
            && (own != Own::Exec || queued.any(|(spec, _)| spec.name.ends_with("publish")))
    }

    #[inline]
    fn run_here(&mut self, spec: &'static Spec, args: Args, state: &mut State) -> Option<Step> {
        let timeout = state.run(spec, args, self.database, &mut self.reply).err()?;
        Some(self.wait(spec, args, timeout, state))
    }

    /// The words are no command, which a transaction does not survive.
    fn refuse(&mut self, args: Args, state: Option<&mut State>, error: &str) -> Option<Step> {
        self.transaction.fail();
        let (Some(state), true) = (state, is(args.at(0), "exec")) else {
            self.reply.error(error);
            return None;
        };
        self.end_transaction(state);
        let why = error.trim_start_matches("ERR ");
        self.reply.error(&format!("EXECABORT Transaction discarded because of: {why}"));
        None
    }

    fn wait(&mut self, spec: &'static Spec, args: Args, timeout: u64, state: &mut State) -> Step {
        let (sender, answer) = oneshot::channel();
        let number = state.wait(Waiter {
            client: self.client_id(),
            args: args.to_owned(),
            spec,
            database: self.database,
            protocol: self.reply.protocol,
            answer: sender,
            receipt: self.future_receipt(),
        });
        let patience = (timeout > 0).then(|| Duration::from_millis(timeout));
        let places = table::key_places(spec, args).into_iter();
        let keys = places.map(|place| args.at(place).into()).collect();
        Step::Wait(Waiting { number, answer, patience, keys, is_muted: false })
    }

    /// Before a client has said who it is, it can do nothing else.
    fn stranger(&mut self, spec: &Spec, args: Args) -> Option<Step> {
        match spec.run {
            Run::Own(Own::Auth) => self.auth(args),
            Run::Own(Own::Hello) => self.hello(args),
            Run::Own(Own::Quit) => {
                self.reply.ok();
                Some(Step::Close)
            }
            Run::Own(Own::Reset) => {
                self.reply.simple("RESET");
                None
            }
            _ => {
                self.reply.error("NOAUTH Authentication required.");
                None
            }
        }
    }

    /// Carries out a command about the connection, or about more than keys.
    fn own(&mut self, own: Own, args: Args, state: &mut State) -> Option<Step> {
        match own {
            Own::Auth => return self.auth(args),
            Own::Hello => {
                let step = self.hello(args);
                self.tell_info(state);
                return step;
            }
            Own::Quit => {
                self.reply.ok();
                return Some(Step::Close);
            }
            Own::Reset => self.reset(state),
            Own::Ping => self.ping(args),
            Own::Echo => self.reply.bulk(args.at(1)),
            Own::Select => self.select(args, state),
            Own::Time => {
                let now = state.store.now();
                self.reply.array(2);
                self.reply.bulk_int((now / 1000) as i64);
                self.reply.bulk_int((now % 1000 * 1000) as i64);
            }
            Own::Multi => self.multi(),
            Own::Exec => return self.exec(state),
            Own::Discard => self.discard(state),
            Own::Watch => return self.watch(args, state),
            Own::Unwatch => {
                self.unwatch(state);
                self.reply.ok();
            }
            Own::Subscribe => self.subscribe(args, Target::Channel, state),
            Own::Psubscribe => self.subscribe(args, Target::Pattern, state),
            Own::Ssubscribe => self.subscribe(args, Target::Shard, state),
            Own::Unsubscribe => self.unsubscribe(args, Target::Channel, state),
            Own::Punsubscribe => self.unsubscribe(args, Target::Pattern, state),
            Own::Sunsubscribe => self.unsubscribe(args, Target::Shard, state),
            Own::Spublish => self.reply.count(state.publish_sharded(args.at(1), args.at(2))),
            Own::Publish => self.reply.count(state.publish(args.at(1), args.at(2))),
            Own::PubSub => self.pubsub(args, state),
            Own::Client => return self.client(args, state),
            Own::Cluster => self.cluster(args),
            Own::ReadAnywhere => self.read_anywhere(),
            Own::Script => self.script(args, state),
            Own::Command => self.about_commands(args),
            Own::Config => self.config(args, state),
            Own::Info => self.about_server(args, state),
        }
        None
    }

    fn ping(&mut self, args: Args) {
        let is_listening = self.reply.protocol == 2 && self.listening.is_listening();
        match args.get(1) {
            _ if args.len() > 2 => {
                self.reply.error("ERR wrong number of arguments for 'ping' command");
            }
            text if is_listening => {
                self.reply.array(2);
                self.reply.bulk(b"pong");
                self.reply.bulk(text.unwrap_or_default());
            }
            Some(text) => self.reply.bulk(text),
            None => self.reply.simple("PONG"),
        }
    }

    fn select(&mut self, args: Args, state: &mut State) {
        match integer(args.at(1)).map(u8::try_from) {
            None => self.reply.error("ERR value is not an integer or out of range"),
            Some(Ok(number)) if number < DATABASES => {
                self.database = number;
                self.tell_info(state);
                self.reply.ok();
            }
            Some(_) => self.reply.error("ERR DB index is out of range"),
        }
    }

    /// Back to how the connection began.
    fn reset(&mut self, state: &mut State) {
        self.leave(state);
        self.app = None;
        self.database = 0;
        self.reply.protocol = 2;
        self.replies = Replies::On;
        self.info.name.clear();
        self.reply.simple("RESET");
    }

    /// Forgets everything that others know of this connection.
    fn leave(&mut self, state: &mut State) {
        self.end_transaction(state);
        self.stop_tracking(state);
        self.stop_listening(state);
        state.clients.remove(&self.id);
        // The connection may have been closed in the middle of a blocking command.
        if let Some(number) = state.waiters.of_client((None, self.id)) {
            state.give_up(number);
        }
    }

    pub(crate) fn tell_info(&mut self, state: &mut State) {
        if self.peer.is_some() {
            return;
        }
        self.info.database = self.database;
        self.info.protocol = self.reply.protocol;
        self.info.subscriptions = self.listening.counts();
        // Other clients can redirect their invalidations to such a connection.
        let takes_pushes = self.reply.protocol == 3 || self.listening.is_listening();
        self.info.mailbox = takes_pushes.then(|| self.listening.mailbox().clone());
        state.clients.insert(self.id, self.info.clone());
    }

    /// A blocked command does not wait any more. False if its reply was sent.
    pub fn give_up(&mut self, number: u64) -> bool {
        self.app.as_ref().is_some_and(|app| app.lock().give_up(number))
    }

    /// Messages for this client, if it listens to anything.
    pub fn messages(&mut self) -> Option<&mut mpsc::Receiver<Message>> {
        self.listening.messages()
    }

    /// Whether the client was too slow for its messages.
    pub fn has_lost_messages(&self) -> bool {
        self.listening.has_lost()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(app) = self.app.take() {
            self.leave(&mut app.lock());
        }
    }
}

/// The command that the words are, or what is wrong with them.
fn find(args: Args) -> Result<&'static Spec, String> {
    let Some(spec) = table::find(args.at(0)) else {
        let shown = |word: &[u8], most: usize| {
            String::from_utf8_lossy(&word[..word.len().min(most)]).into_owned()
        };
        let mut text =
            format!("ERR unknown command '{}', with args beginning with: ", shown(args.at(0), 128));
        let begins = text.len();
        for word in args.from(1) {
            if text.len() - begins >= 128 {
                break;
            }
            text += &format!("'{}' ", shown(word, 128 - (text.len() - begins)));
        }
        return Err(text);
    };
    if !spec.takes(args.len()) {
        return Err(format!("ERR wrong number of arguments for '{}' command", spec.name));
    }
    table::check_part(spec, args)?;
    Ok(spec)
}

/// Whether a client that listens to channels may send that, by the older protocol.
fn may_listeners(spec: &Spec) -> bool {
    let Run::Own(own) = spec.run else { return false };
    is_subscription(own) || matches!(own, Own::Ping | Own::Quit | Own::Reset)
}

fn is_subscription(own: Own) -> bool {
    use Own::{Psubscribe, Punsubscribe, Ssubscribe, Subscribe, Sunsubscribe, Unsubscribe};
    matches!(own, Subscribe | Psubscribe | Ssubscribe | Unsubscribe | Punsubscribe | Sunsubscribe)
}

/// Whether a CLIENT or CONFIG command also takes effect on the nodes that have keys.
fn concerns_owners(args: Args) -> bool {
    let sets_events = args.from(2).any(|word| is(word, config::EVENTS));
    is(args.at(1), "unblock") || is(args.at(1), "set") && sets_events
}

/// Whether a word is one of these.
fn one_of(word: &[u8], words: &[&str]) -> bool {
    words.iter().any(|it| is(word, it))
}
