//! CLIENT: the connections of an app to this node.

use tokio::sync::mpsc;

use crate::commands::subcommands::help;
use crate::protocol::{Args, Outcome, Refusal, integer, is, one_of};
use crate::session::about::text;
use crate::session::resume::Resumable;
use crate::session::{Session, Step};
use crate::state::{ClientInfo, State};

pub const NO_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

impl ClientInfo {
    fn is_subscriber(&self) -> bool {
        self.subscriptions != [0; 3]
    }

    fn line(&self, id: u64, user: &str, now: u64) -> String {
        let Self { address, local_address, name, library, version, database, protocol, .. } = self;
        let [channels, patterns, shards] = self.subscriptions;
        let age = now.saturating_sub(self.since) / 1000;
        let flags = if self.is_subscriber() { 'P' } else { 'N' };
        format!(
            "id={id} addr={address} laddr={local_address} name={name} age={age} flags={flags} \
             db={database} sub={channels} psub={patterns} ssub={shards} user={user} \
             resp={protocol} lib-name={library} lib-ver={version}\n"
        )
    }

    fn has_type(&self, kind: &[u8]) -> bool {
        is(kind, if self.is_subscriber() { "pubsub" } else { "normal" })
    }
}

/// The setting of CLIENT REPLY.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Replies {
    On,
    Off,
    SkipNext,
}

/// What [`Session::mute`] has set aside.
pub struct Muted {
    mode: Replies,
    start: usize,
    /// A blocked command must not put a discarded reply into a receipt.
    resumable: Option<Resumable>,
}

pub fn is_plain(word: &[u8]) -> bool {
    word.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

fn invalid(what: &str, word: &[u8]) -> Refusal {
    Refusal::Other(format!("ERR {what} '{}'", text(word)).into())
}

fn check_type(kind: &[u8]) -> Outcome {
    let is_known = one_of(kind, &["normal", "pubsub", "master", "replica", "slave"]);
    if is_known { Ok(()) } else { Err(invalid("Unknown client type", kind)) }
}

impl Session {
    /// Returns the receiver of CLIENT KILL for this connection.
    pub fn on_kill(&mut self) -> mpsc::Receiver<()> {
        let (kill, killed) = mpsc::channel(1);
        self.info.kill = Some(kill);
        killed
    }

    fn user(&self) -> &str {
        self.user.as_deref().unwrap_or_default()
    }

    pub(super) fn client(&mut self, args: Args, state: &mut State) -> Option<Step> {
        self.client_part(args, state).unwrap_or_else(|refusal| {
            self.reply.error(&refusal.to_string());
            None
        })
    }

    fn client_part(&mut self, args: Args, state: &mut State) -> Result<Option<Step>, Refusal> {
        match text(args.at(1)).to_ascii_lowercase().as_str() {
            "id" => self.reply.int(self.id as i64),
            "getname" if self.info.name.is_empty() => self.reply.null(),
            "getname" => self.reply.bulk(self.info.name.as_bytes()),
            "setname" if !is_plain(args.at(2)) => return Err(Refusal::text(NO_NAME)),
            "setname" => {
                self.info.name = text(args.at(2));
                self.tell_info(state);
                self.reply.ok();
            }
            "setinfo" => self.set_info(args, state)?,
            "info" => {
                self.tell_info(state);
                self.reply.verbatim(&self.info.line(self.id, self.user(), state.store.now()));
            }
            "list" => self.list_clients(args, state)?,
            "kill" => return self.kill_clients(args, state),
            "unblock" => self.unblock_client(args, state)?,
            "reply" => self.set_replies(args.at(2))?,
            "tracking" => return self.client_tracking(args, state),
            "caching" => self.client_caching(args),
            "trackinginfo" => self.tracking_info(state),
            "getredir" => self.reply.int(self.tracking.redirect_id()),
            "no-evict" | "no-touch" if one_of(args.at(2), &["on", "off"]) => self.reply.ok(),
            "no-evict" | "no-touch" => return Err(Refusal::Syntax),
            _ => help(args, &mut self.reply),
        }
        Ok(None)
    }

    fn set_info(&mut self, args: Args, state: &mut State) -> Outcome {
        let what = text(args.at(2)).to_ascii_lowercase();
        if !is_plain(args.at(3)) {
            let error =
                format!("ERR {what} cannot contain spaces, newlines or special characters.");
            return Err(Refusal::Other(error.into()));
        }
        match what.as_str() {
            "lib-name" => self.info.library = text(args.at(3)),
            "lib-ver" => self.info.version = text(args.at(3)),
            _ => return Err(invalid("Unrecognized option", args.at(2))),
        }
        self.tell_info(state);
        self.reply.ok();
        Ok(())
    }

    fn list_clients(&mut self, args: Args, state: &mut State) -> Outcome {
        self.tell_info(state);
        let mut clients: Vec<_> = state.clients.iter().collect();
        if args.len() == 4 && is(args.at(2), "type") {
            check_type(args.at(3))?;
            clients.retain(|(_, client)| client.has_type(args.at(3)));
        } else if args.len() > 3 && is(args.at(2), "id") {
            let ids: Option<Vec<_>> = args.from(3).map(integer).collect();
            let ids = ids.ok_or(Refusal::text("ERR Invalid client ID"))?.into_iter();
            clients = ids.filter_map(|id| state.clients.get_key_value(&(id as u64))).collect();
        } else if args.len() > 2 {
            return Err(Refusal::Syntax);
        }
        let lines = clients.iter().map(|(id, it)| it.line(**id, self.user(), state.store.now()));
        self.reply.verbatim(&lines.collect::<String>());
        Ok(())
    }

    /// The clients that the filters of CLIENT KILL match.
    fn victims(&self, args: Args, state: &State) -> Result<Vec<u64>, Refusal> {
        let (mut clients, mut skips_self) = (Vec::from_iter(&state.clients), args.len() > 3);
        let mut words = args.from(2);
        while let Some(word) = words.next() {
            let (filter, value) = match args.len() {
                3 => (b"addr".to_vec(), word),
                _ => (word.to_ascii_lowercase(), words.next().ok_or(Refusal::Syntax)?),
            };
            match &*filter {
                b"id" => {
                    let id = integer(value).filter(|id| *id > 0);
                    let id = id.ok_or(Refusal::text("ERR client-id should be greater than 0"))?;
                    clients.retain(|(it, _)| **it == id as u64);
                }
                b"type" => {
                    check_type(value)?;
                    clients.retain(|(_, client)| client.has_type(value));
                }
                b"addr" => clients.retain(|(_, it)| it.address.as_bytes() == value),
                b"laddr" => clients.retain(|(_, it)| it.local_address.as_bytes() == value),
                b"user" if value == self.user().as_bytes() || value == b"default" => {}
                b"user" => return Err(invalid("No such user", value)),
                b"skipme" if one_of(value, &["yes", "no"]) => skips_self = is(value, "yes"),
                _ => return Err(Refusal::Syntax),
            }
        }
        Ok(clients.iter().map(|(id, _)| **id).filter(|id| *id != self.id || !skips_self).collect())
    }

    fn kill_clients(&mut self, args: Args, state: &mut State) -> Result<Option<Step>, Refusal> {
        let victims = self.victims(args, state)?;
        match args.len() {
            3 if victims.is_empty() => return Err(Refusal::text("ERR No such client")),
            3 => self.reply.ok(),
            _ => self.reply.count(victims.len()),
        }
        for id in victims.iter().filter(|id| **id != self.id) {
            if let Some(kill) = state.clients.remove(id).and_then(|client| client.kill) {
                // It fails if the connection is closing already.
                let _ = kill.try_send(());
            }
            // An element that is pushed next must not go to it.
            if let Some(number) = state.waiters.of_client((None, *id)) {
                state.give_up(number);
            }
        }
        Ok(victims.contains(&self.id).then_some(Step::Close))
    }

    fn unblock_client(&mut self, args: Args, state: &mut State) -> Outcome {
        let error = match args.get(3) {
            _ if args.len() > 4 => return Err(Refusal::subcommand(args)),
            Some(it) if is(it, "error") => Some("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            Some(it) if !is(it, "timeout") => {
                return Err(Refusal::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
            }
            _ => None,
        };
        // The ID is of the node that this session's client is connected to.
        let id = integer(args.at(2)).ok_or(Refusal::NotAnInteger)?;
        self.reply.flag(state.unblock((self.client.0, id as u64), error));
        Ok(())
    }

    fn set_replies(&mut self, mode: &[u8]) -> Outcome {
        if self.is_in_exec {
            return Err(Refusal::text("ERR CLIENT REPLY is not allowed inside a transaction"));
        }
        match &*mode.to_ascii_lowercase() {
            b"on" => {
                self.replies = Replies::On;
                self.reply.ok();
            }
            b"off" => self.replies = Replies::Off,
            b"skip" if self.replies == Replies::Off => {}
            b"skip" => self.replies = Replies::SkipNext,
            _ => return Err(Refusal::Syntax),
        }
        Ok(())
    }

    /// Precedes each command. `None` unless the client has turned its reply off.
    #[inline]
    pub fn mute(&mut self) -> Option<Muted> {
        let mode = self.replies;
        match mode {
            Replies::On => return None,
            Replies::SkipNext => self.replies = Replies::On,
            Replies::Off => {}
        }
        Some(Muted { mode, start: self.reply.out.len(), resumable: self.resumable.take() })
    }

    /// Follows a muted command. Returns whether its reply is discarded.
    #[cold]
    pub fn unmute(&mut self, muted: Muted, args: Args, step: &mut Option<Step>) -> bool {
        self.resumable = muted.resumable;
        if matches!(step, Some(Step::Later)) {
            self.replies = muted.mode;
            return false;
        }
        let name = args.at(0).to_ascii_lowercase();
        let turns_on = name == b"client" && args.len() == 3 && is(args.at(1), "reply");
        // Confirmations of subscriptions are pushes, not replies.
        if name.ends_with(b"subscribe") || name == b"reset" || turns_on && is(args.at(2), "on") {
            return false;
        }
        self.reply.out.truncate(muted.start);
        match step {
            Some(Step::Wait(waiting)) => waiting.is_muted = true,
            Some(Step::Login(login)) => login.is_muted = true,
            _ => {}
        }
        true
    }
}
