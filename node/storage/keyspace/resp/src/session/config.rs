//! CONFIG. Only `notify-keyspace-events` can be changed.

use rung_cache::Policy;

use crate::commands::DATABASES;
use crate::commands::subcommands::help;
use crate::protocol::{Args, matches};
use crate::session::Session;
use crate::session::about::text;
use crate::state::State;
use crate::state::events::Classes;

pub const EVENTS: &str = "notify-keyspace-events";

/// Redis's name for a policy, if it has one.
pub fn policy_name(policy: Policy) -> &'static str {
    match policy {
        Policy::Lru => "allkeys-lru",
        Policy::Lfu => "allkeys-lfu",
        policy => policy.word(),
    }
}

fn settings(state: &State) -> [(&'static str, String); 8] {
    let config = state.store.config();
    [
        ("appendonly", "no".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxmemory", config.limit.to_string()),
        ("maxmemory-policy", policy_name(config.policy).to_owned()),
        (EVENTS, state.events.classes.to_string()),
        ("proto-max-bulk-len", "536870912".to_owned()),
        ("save", String::new()),
        ("timeout", "0".to_owned()),
    ]
}

impl Session {
    pub(super) fn config(&mut self, args: Args, state: &mut State) {
        match text(args.at(1)).to_ascii_lowercase().as_str() {
            "get" => {
                let is_requested = |name: &str| {
                    args.from(2).any(|word| matches(&word.to_ascii_lowercase(), name.as_bytes()))
                };
                let found =
                    Vec::from_iter(settings(state).into_iter().filter(|it| is_requested(it.0)));
                self.reply.map(found.len());
                for (name, value) in found {
                    self.reply.bulk(name.as_bytes());
                    self.reply.bulk(value.as_bytes());
                }
            }
            "set" if args.len().is_multiple_of(2) => self.set_config(args, state),
            "set" => self.reply.error("ERR syntax error"),
            "resetstat" => self.reply.ok(),
            _ => help(args, &mut self.reply),
        }
    }

    fn set_config(&mut self, args: Args, state: &mut State) {
        let (settings, mut classes) = (settings(state), None);
        for at in (2..args.len()).step_by(2) {
            let (name, value) = (text(args.at(at)).to_ascii_lowercase(), args.at(at + 1));
            let why = match settings.iter().find(|(known, _)| *known == name) {
                Some((EVENTS, _)) => match Classes::parse(value) {
                    None => "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.",
                    parsed => {
                        classes = parsed;
                        continue;
                    }
                },
                Some((_, current)) if current.as_bytes() == value => continue,
                Some(_) => "memory and policy are set in rung.toml",
                None => "there is no such setting",
            };
            let error =
                format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}");
            return self.reply.error(&error);
        }
        if let Some(classes) = classes {
            state.set_event_classes(classes);
        }
        self.reply.ok();
    }
}
