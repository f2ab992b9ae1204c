//! CLIENT TRACKING: the client keeps copies of what it reads.

use std::collections::BTreeSet;

use crate::commands::table::{self, Own, READS, Run, Spec};
use crate::protocol::{Args, Outcome, Refusal, integer, is};
use crate::session::about::text;
use crate::session::{Session, Step};
use crate::state::State;
use crate::state::copies::Keeper;

/// Every write is compared with every prefix.
const MAX_PREFIXES: usize = 1000;

/// Which of the keys that it reads a client keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    All,
    /// Those of commands behind CLIENT CACHING YES.
    Chosen,
    /// All but those behind CLIENT CACHING NO.
    NotRefused,
    /// All keys with certain prefixes, whether or not it has read them.
    Broadcast,
}

#[derive(Default)]
pub struct Tracking {
    mode: Option<Mode>,
    skips_own: bool,
    /// The client that receives its invalidations.
    redirect: Option<u64>,
    prefixes: BTreeSet<Box<[u8]>>,
    /// What the client said of the next command.
    said: Option<bool>,
    has_just_said: bool,
    /// Set by an owner that has told other nodes to track its reads.
    pub is_announced: bool,
}

impl Tracking {
    /// Another command begins. What was said counts for one, or for a transaction.
    pub fn begin(&mut self, spec: &Spec, is_in_transaction: bool) {
        if self.mode.is_some() && !self.has_just_said && !is_in_transaction {
            self.said = None;
        }
        self.has_just_said = matches!(spec.run, Run::Own(Own::Client));
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.mode.is_some()
    }

    /// Whether invalidations depend on which keys the client reads.
    pub fn follows_reads(&self) -> bool {
        self.mode.is_some_and(|mode| mode != Mode::Broadcast)
    }

    /// The reply to CLIENT GETREDIR.
    pub fn redirect_id(&self) -> i64 {
        if self.is_on() { self.redirect.unwrap_or(0) as i64 } else { -1 }
    }

    fn keeps(&self) -> bool {
        match self.mode {
            None | Some(Mode::Broadcast) => false,
            Some(Mode::All) => true,
            Some(Mode::Chosen) => self.said == Some(true),
            Some(Mode::NotRefused) => self.said != Some(false),
        }
    }
}

/// The options of CLIENT TRACKING.
#[derive(Default)]
struct Options<'a> {
    is_broadcast: bool,
    opts_in: bool,
    opts_out: bool,
    skips_own: bool,
    redirect: Option<u64>,
    prefixes: Vec<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>, state: &State) -> Result<Self, Refusal> {
        let (mut options, mut words) = (Self::default(), args.from(3));
        while let Some(word) = words.next() {
            match &*word.to_ascii_lowercase() {
                b"bcast" => options.is_broadcast = true,
                b"optin" => options.opts_in = true,
                b"optout" => options.opts_out = true,
                b"noloop" => options.skips_own = true,
                b"prefix" => options.prefixes.push(words.next().ok_or(Refusal::Syntax)?),
                b"redirect" => {
                    let id = words.next().ok_or(Refusal::Syntax)?;
                    if options.redirect.is_some() {
                        let text = "ERR A client can only redirect to a single other client";
                        return Err(Refusal::text(text));
                    }
                    let id = integer(id).ok_or(Refusal::NotAnInteger)? as u64;
                    if !state.clients.contains_key(&id) {
                        let text = "ERR The client ID you want redirect to does not exist";
                        return Err(Refusal::text(text));
                    }
                    options.redirect = Some(id);
                }
                _ => return Err(Refusal::Syntax),
            }
        }
        Ok(options)
    }

    /// The mode that they select for a client in the `current` one.
    fn mode(&self, current: Option<Mode>) -> Result<Mode, Refusal> {
        let Self { is_broadcast, opts_in, opts_out, .. } = *self;
        Err(Refusal::text(match current {
            _ if !is_broadcast && !self.prefixes.is_empty() => {
                "ERR PREFIX option requires BCAST mode to be enabled"
            }
            Some(mode) if is_broadcast != (mode == Mode::Broadcast) => {
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, \
                 and then re-enabling it with a different mode."
            }
            _ if is_broadcast && (opts_in || opts_out) => {
                "ERR OPTIN and OPTOUT are not compatible with BCAST"
            }
            _ if opts_in && opts_out => "ERR You can't specify both OPTIN mode and OPTOUT mode",
            Some(mode)
                if opts_in && mode == Mode::NotRefused || opts_out && mode == Mode::Chosen =>
            {
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, \
                 and then re-enabling it with a different mode."
            }
            _ if is_broadcast => return Ok(Mode::Broadcast),
            _ if opts_in => return Ok(Mode::Chosen),
            _ if opts_out => return Ok(Mode::NotRefused),
            _ => return Ok(Mode::All),
        }))
    }

    fn check_prefixes(&self, existing: &BTreeSet<Box<[u8]>>) -> Outcome {
        if existing.len() + self.prefixes.len() > MAX_PREFIXES {
            return Err(Refusal::text("ERR a client can track at most 1000 prefixes"));
        }
        for (place, prefix) in self.prefixes.iter().enumerate() {
            let existing = existing.iter().map(|it| ("an existing", &**it));
            let provided = self.prefixes[place + 1..].iter().map(|it| ("another provided", *it));
            let overlaps = |other: &[u8]| other.starts_with(prefix) || prefix.starts_with(other);
            if let Some((which, other)) = existing.chain(provided).find(|it| overlaps(it.1)) {
                let (prefix, other) = (text(prefix), text(other));
                let error = format!(
                    "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a \
                     single client must not overlap."
                );
                return Err(Refusal::Other(error.into()));
            }
        }
        Ok(())
    }
}

impl Session {
    /// The client may keep what this command reads.
    pub(super) fn note_read(&self, spec: &Spec, args: Args, state: &mut State) {
        if !self.tracking.keeps() || !spec.is(READS) && !matches!(spec.run, Run::Script) {
            return;
        }
        for place in table::key_places(spec, args) {
            state.has_read(self.id, rung_cache::Key::new(self.database, args.at(place)));
        }
    }

    pub(super) fn client_tracking(
        &mut self,
        args: Args,
        state: &mut State,
    ) -> Result<Option<Step>, Refusal> {
        let options = Options::parse(args, state)?;
        if is(args.at(2), "off") {
            self.stop_tracking(state);
            self.reply.ok();
            return Ok(None);
        }
        if !is(args.at(2), "on") {
            return Err(Refusal::Syntax);
        }
        let (tracking, Options { skips_own, redirect, .. }) = (&mut self.tracking, &options);
        let mode = options.mode(tracking.mode)?;
        options.check_prefixes(&tracking.prefixes)?;
        (tracking.mode, tracking.skips_own, tracking.redirect) =
            (Some(mode), *skips_own, *redirect);
        let keeper = if self.is_proxy {
            Keeper::Node
        } else {
            let mailbox = self.listening.mailbox().clone();
            Keeper::Client { mailbox, skips_own: *skips_own, redirect: *redirect }
        };
        state.copies.keep(self.id, keeper);
        self.reply.ok();
        if mode != Mode::Broadcast {
            return Ok(None);
        }
        tracking.prefixes.extend(options.prefixes.iter().map(|prefix| Box::from(*prefix)));
        if options.prefixes.is_empty() {
            tracking.prefixes.insert(Box::default());
        }
        state.set_prefixes(self.id, tracking.prefixes.clone(), self.listening.mailbox());
        Ok(Some(Step::Subscribed))
    }

    pub(super) fn stop_tracking(&mut self, state: &mut State) {
        if self.tracking.is_on() {
            state.copies.stop(self.id);
            state.set_prefixes(self.id, BTreeSet::new(), self.listening.mailbox());
            self.tracking = Tracking::default();
        }
    }

    pub(super) fn client_caching(&mut self, args: Args) {
        let wanted = match self.tracking.mode {
            Some(Mode::Chosen) if is(args.at(2), "yes") => true,
            Some(Mode::NotRefused) if is(args.at(2), "no") => false,
            Some(Mode::Chosen) if is(args.at(2), "no") => {
                let text = "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT \
                            mode.";
                return self.reply.error(text);
            }
            Some(Mode::NotRefused) if is(args.at(2), "yes") => {
                let text = "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN \
                            mode.";
                return self.reply.error(text);
            }
            Some(Mode::Chosen | Mode::NotRefused) => return self.reply.error("ERR syntax error"),
            _ => {
                let text = "ERR CLIENT CACHING can be called only when the client is in tracking \
                            mode with OPTIN or OPTOUT mode enabled";
                return self.reply.error(text);
            }
        };
        self.tracking.said = Some(wanted);
        self.reply.ok();
    }

    /// What CLIENT TRACKINGINFO says.
    pub(super) fn tracking_info(&mut self, state: &State) {
        let tracking = &self.tracking;
        let is_broken = tracking.redirect.is_some_and(|id| !state.clients.contains_key(&id));
        let flags = [
            ("off", tracking.mode.is_none()),
            ("on", tracking.mode.is_some()),
            ("bcast", tracking.mode == Some(Mode::Broadcast)),
            ("optin", tracking.mode == Some(Mode::Chosen)),
            ("optout", tracking.mode == Some(Mode::NotRefused)),
            ("caching-yes", tracking.said == Some(true)),
            ("caching-no", tracking.said == Some(false)),
            ("noloop", tracking.skips_own),
            ("broken_redirect", is_broken),
        ];
        let flags = flags.iter().filter(|(_, is_set)| *is_set);
        let reply = &mut self.reply;
        reply.map(3);
        reply.bulk(b"flags");
        reply.set(flags.clone().count());
        flags.for_each(|(flag, _)| reply.bulk(flag.as_bytes()));
        reply.bulk(b"redirect");
        reply.int(tracking.redirect_id());
        reply.bulk(b"prefixes");
        reply.array(tracking.prefixes.len());
        tracking.prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    }
}
