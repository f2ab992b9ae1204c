//! What clients ask about the commands and the scripts.

use crate::commands::subcommands::help;
use crate::commands::table::{self, COMMANDS, FAST, MOVABLE, READS, Run, Spec, WAITS, WRITES};
use crate::protocol::{Args, OwnArgs, one_of};
use crate::session::Session;
use crate::state::{State, scripts};

pub(super) fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

impl Session {
    /// The client works on the data of an app from now on. It must have left any other.
    pub fn enter(&mut self, app: &str, state: &mut State) {
        if self.user.replace(app.to_owned()).is_none() {
            state.statistics.connections += 1;
            self.tell_info(state);
        }
    }

    /// What a client is told to speak with.
    pub(crate) fn mode(&self) -> &'static str {
        if self.cluster.is_some() { "cluster" } else { "standalone" }
    }

    pub(super) fn script(&mut self, args: Args, state: &mut State) {
        match text(args.at(1)).to_ascii_lowercase().as_str() {
            "load" => match state.scripts.load(args.at(2)) {
                Ok(hash) => self.reply.bulk(hash.as_bytes()),
                Err(refusal) => self.reply.error(&refusal.to_string()),
            },
            "exists" => {
                self.reply.array(args.len() - 2);
                args.from(2).for_each(|it| self.reply.flag(state.scripts.source(it).is_some()));
            }
            "flush" if args.len() > 3 || args.from(2).any(|it| !one_of(it, &["sync", "async"])) => {
                self.reply.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
            }
            "flush" => {
                state.scripts.clear();
                if !self.is_proxy && state.is_coordinated() {
                    state.copies.tell_others(scripts::FLUSH_CHANNEL, b"");
                }
                self.reply.ok();
            }
            _ => help(args, &mut self.reply),
        }
    }

    pub(super) fn about_commands(&mut self, args: Args) {
        let part = args.get(1).map(|word| text(word).to_ascii_lowercase());
        match part.as_deref() {
            None => {
                self.reply.array(COMMANDS.len());
                COMMANDS.iter().for_each(|spec| self.describe(spec));
            }
            Some("count") if args.len() == 2 => self.reply.count(COMMANDS.len()),
            Some("list") if args.len() == 2 => {
                self.reply.array(COMMANDS.len());
                COMMANDS.iter().for_each(|spec| self.reply.bulk(spec.name.as_bytes()));
            }
            Some("info") => {
                let all = if args.len() == 2 { COMMANDS.len() } else { 0 };
                self.reply.array(all + args.len() - 2);
                COMMANDS.iter().take(all).for_each(|spec| self.describe(spec));
                for name in args.from(2) {
                    match table::find(name) {
                        Some(spec) => self.describe(spec),
                        None => self.reply.null_array(),
                    }
                }
            }
            // Those who want to be helpful can do without.
            Some("docs") => self.reply.map(0),
            Some("getkeys") if args.len() > 2 => self.keys_of(args),
            _ => help(args, &mut self.reply),
        }
    }

    fn keys_of(&mut self, args: Args) {
        let Some(spec) = table::find(args.at(2)) else {
            return self.reply.error("ERR Invalid command specified");
        };
        if !spec.takes(args.len() - 2) {
            return self.reply.error("ERR Invalid number of arguments specified for command");
        }
        let words = OwnArgs::of(args.from(2));
        let places = table::key_places(spec, words.args());
        if places.is_empty() {
            let is_wrong = spec.is(MOVABLE);
            let error = "ERR The command has no key arguments";
            let wrong = "ERR Invalid arguments specified for command";
            return self.reply.error(if is_wrong { wrong } else { error });
        }
        self.reply.array(places.len());
        places.into_iter().for_each(|place| self.reply.bulk(words.args().at(place)));
    }

    fn describe(&mut self, spec: &Spec) {
        let marks = [
            (READS, "readonly"),
            (WRITES, "write"),
            (FAST, "fast"),
            (WAITS, "blocking"),
            (MOVABLE, "movablekeys"),
        ];
        let marks = marks.iter().filter(|(mark, _)| spec.is(*mark)).map(|(_, word)| *word);
        let marks = marks.chain(spec.always_adds_data().then_some("denyoom"));
        let reply = &mut self.reply;
        reply.array(10);
        reply.bulk(spec.name.as_bytes());
        reply.int(spec.arity.into());
        reply.set(marks.clone().count());
        marks.for_each(|word| reply.simple(word));
        reply.int(spec.keys.0.into());
        reply.int(spec.keys.1.into());
        reply.int(spec.keys.2.into());
        let kind = if matches!(spec.run, Run::Own(_)) { "@connection" } else { "@keyspace" };
        reply.set(1);
        reply.simple(kind);
        (0..3).for_each(|_| reply.array(0));
    }
}
