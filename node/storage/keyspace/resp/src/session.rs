//! What a connection has said so far, and what its next command does.

mod about;
mod clients;
mod cluster;
mod config;
mod info;
mod listening;
mod login;
mod resume;
mod steps;
mod tracking;
mod transaction;

use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::oneshot;

use self::clients::Replies;
pub use self::config::EVENTS;
use self::listening::{Listening, Target};
pub use self::login::{Login, find_user};
use self::resume::Resumable;
pub use self::resume::{Labels, SessionProgress, Subscriber};
pub use self::steps::{Input, Step, Waiting};
use self::tracking::Tracking;
pub use self::transaction::Commands;
use self::transaction::Transaction;
use crate::commands::DATABASES;
use crate::commands::streams::read::pin_ids;
use crate::commands::table::{self, Own, Run, Spec};
use crate::protocol::{Args, OwnArgs, Reply, integer, is};
use crate::state::waiters::{ClientId, Waiter};
use crate::state::{ClientInfo, State, now};

/// The version of Redis whose commands these are.
const REDIS_VERSION: &str = "7.0.15";

/// See the [module](self). Its owner must call [`Session::leave`] before dropping it.
///
/// [`Session::process`] runs commands on one key space. An owner that routes them instead calls
/// [`Session::resolve`], [`Session::begin`] and [`Session::execute`] for each.
pub struct Session {
    pub id: u64,
    /// The app whose data it works on, once it has logged in.
    pub user: Option<String>,
    pub reply: Reply,
    /// Where it is connected to, if it is for a client of Redis Cluster.
    pub cluster: Option<SocketAddr>,
    /// Whether it runs on behalf of a client of another node.
    pub is_proxy: bool,
    /// The client on whose behalf it runs.
    pub client: ClientId,
    pub database: u8,
    pub transaction: Transaction,
    pub tracking: Tracking,
    pub info: ClientInfo,
    pub(crate) listening: Listening,
    resumable: Option<Resumable>,
    replies: Replies,
    /// The commands of a transaction are running.
    is_in_exec: bool,
}

impl Session {
    pub fn new(id: u64, address: String) -> Self {
        Self {
            id,
            user: None,
            reply: Reply::new(2),
            cluster: None,
            is_proxy: false,
            client: (None, id),
            database: 0,
            transaction: Transaction::default(),
            tracking: Tracking::default(),
            info: ClientInfo { address, since: now(), protocol: 2, ..ClientInfo::default() },
            listening: Listening::default(),
            resumable: None,
            replies: Replies::On,
            is_in_exec: false,
        }
    }

    /// Runs the buffered requests, up to the first that takes time. `state` is that of its user.
    pub fn process(&mut self, input: &mut Input, state: Option<&mut State>) -> Step {
        let Some(state) = state else {
            return input.process(self, |it| it, |it, args, _| it.run(args, None));
        };
        state.acting = self.id;
        let run = |this: &mut Self, args: Args, end| match this.resumable {
            Some(_) => this.with_receipt(end, args, state),
            None => this.run(args, Some(&mut *state)),
        };
        input.process(self, |it| it, run)
    }

    #[inline]
    fn run(&mut self, args: Args, state: Option<&mut State>) -> Option<Step> {
        let Some(muted) = self.mute() else { return self.command(args, state) };
        let mut step = self.command(args, state);
        self.unmute(muted, args, &mut step);
        step
    }

    fn command(&mut self, args: Args, state: Option<&mut State>) -> Option<Step> {
        let Some(state) = state else { return self.stranger(args) };
        let spec = self.resolve(args, state)?;
        if self.begin(spec, args, state) { self.execute(spec, args, state) } else { None }
    }

    /// Looks a command up. Replies with an error if it is unknown, malformed or not allowed now.
    #[inline]
    pub fn resolve(&mut self, args: Args, state: &mut State) -> Option<&'static Spec> {
        match find(args) {
            Err(error) => self.refuse(args, state, &error),
            Ok(spec) if self.is_subscriber() && !may_listeners(spec) => self.reply.error(&format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context",
                spec.name
            )),
            Ok(spec) => return Some(spec),
        }
        None
    }

    /// Whether it has subscriptions in RESP2, which restricts its commands.
    #[inline]
    fn is_subscriber(&self) -> bool {
        self.reply.protocol == 2 && self.listening.is_listening()
    }

    /// Tracks the keys that a command reads. Returns false if it was queued in a transaction.
    #[inline]
    pub fn begin(&mut self, spec: &'static Spec, args: Args, state: &mut State) -> bool {
        self.tracking.begin(spec, self.transaction.queued().is_some());
        if self.transaction.queues(spec) {
            self.queue(spec, args);
            return false;
        }
        if self.tracking.is_on() {
            self.note_read(spec, args, state);
        }
        true
    }

    /// Runs a command on this key space.
    #[inline]
    pub fn execute(&mut self, spec: &'static Spec, args: Args, state: &mut State) -> Option<Step> {
        if let Run::Own(own) = spec.run {
            return self.own(own, args, state).or(is_subscription(own).then_some(Step::Subscribed));
        }
        let timeout = state.run(spec, args, self.database, &mut self.reply).err()?;
        Some(self.wait(spec, args, timeout, state))
    }

    /// The words are no command, which a transaction does not survive.
    fn refuse(&mut self, args: Args, state: &mut State, error: &str) {
        self.transaction.fail();
        if is(args.at(0), "exec") {
            self.abort(error.trim_start_matches("ERR "), state);
        } else {
            self.reply.error(error);
        }
    }

    fn wait(&mut self, spec: &'static Spec, args: Args, timeout: u64, state: &mut State) -> Step {
        let (sender, answer) = oneshot::channel();
        let pinned = (spec.name == "xread" && args.from(1).any(|word| word == b"$"))
            .then(|| pin_ids(&mut state.store, self.database, args));
        let number = state.wait(Waiter {
            client: self.client,
            args: pinned.as_ref().map_or(args, OwnArgs::args).to_owned(),
            spec,
            database: self.database,
            protocol: self.reply.protocol,
            answer: sender,
            receipt: self.future_receipt(),
        });
        let patience = (timeout > 0).then(|| Duration::from_millis(timeout));
        Step::Wait(Waiting { number, answer, patience, is_muted: false, pinned })
    }

    /// Before a client has said who it is, it can do nothing else.
    fn stranger(&mut self, args: Args) -> Option<Step> {
        match find(args).map(|spec| spec.run) {
            Ok(Run::Own(Own::Auth)) => return self.auth(args),
            Ok(Run::Own(Own::Hello)) => return self.hello(args),
            Ok(Run::Own(Own::Quit)) => {
                self.reply.ok();
                return Some(Step::Close);
            }
            Ok(Run::Own(Own::Reset)) => self.reply.simple("RESET"),
            Ok(_) => self.reply.error("NOAUTH Authentication required."),
            Err(error) => self.reply.error(&error),
        }
        None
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
            Own::Time => self.reply.time(state.store.now()),
            Own::Multi => self.multi(),
            Own::Exec if self.check_exec(state) => self.exec(state, &|_| None),
            Own::Exec => {}
            Own::Discard => self.discard(state),
            Own::Watch => self.watch(args, state),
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
        match args.get(1) {
            _ if args.len() > 2 => {
                self.reply.error("ERR wrong number of arguments for 'ping' command");
            }
            text if self.is_subscriber() => {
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
        self.database = 0;
        self.reply.protocol = 2;
        self.replies = Replies::On;
        self.info.name.clear();
        self.reply.simple("RESET");
    }

    /// Forgets everything that others know of this connection.
    pub fn leave(&mut self, state: &mut State) {
        self.user = None;
        self.end_transaction(state);
        self.stop_tracking(state);
        self.stop_listening(state);
        state.clients.remove(&self.id);
        // The connection may have been closed in the middle of a blocking command.
        if let Some(number) = state.waiters.of_client((None, self.id)) {
            state.give_up(number);
        }
    }

    fn tell_info(&mut self, state: &mut State) {
        if self.is_proxy {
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
