//! EXEC of commands whose keys are on other nodes: each node runs its part atomically.

use std::collections::{BTreeMap, BTreeSet};

use crate::app::State;
use crate::call::is;
use crate::errands::{Errand, Part};
use crate::refusal::Refusal;
use crate::request::OwnArgs;
use crate::route::{Combine, Made, Way, way};
use crate::session::spread::known_script;
use crate::session::{Session, Step};
use crate::table::{Own, Run, Spec};

pub type Commands = Vec<(&'static Spec, OwnArgs)>;

/// Where a command of a transaction runs. The replies of the parts come in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Here,
    Member(u16),
    /// On this node, once the others have committed: PUBLISH and commands about the connection.
    Deferred,
}

/// One command of a transaction.
struct Routed {
    spec: &'static Spec,
    parts: Vec<(Place, OwnArgs)>,
    combine: Combine,
}

impl Session {
    /// Runs EXEC with other nodes. `None` if all keys are on this one.
    pub(super) fn exec_spread(&mut self, state: &mut State) -> Option<Option<Step>> {
        if self.directory.members().is_empty() {
            return Some(Some(Step::Unsettled));
        }
        let Some(routed) = self.route_queued(state) else {
            return Some(self.abort(&Refusal::CrossSlot.to_string(), state));
        };
        let nodes = self.participants(&routed);
        let members = nodes.iter().filter_map(|place| match place {
            Place::Member(member) => Some(*member),
            Place::Here | Place::Deferred => None,
        });
        members.clone().next()?;
        if let Some(step) = self.unopened(members) {
            return Some(Some(step));
        }
        // Only one node can check its watched keys and commit in one step.
        if self.transaction.is_watching() && nodes.len() > 1 {
            let why = "the watched and modified keys are on different nodes; give them a common \
                       {hash tag}";
            return Some(self.abort(why, state));
        }
        // Its own EXEC ends what a node watches.
        self.transaction.watched_at.clear();
        self.end_transaction(state);
        let (commands, made) = distribute(routed, &nodes);
        let mut errand = Errand::new(Vec::new(), Combine::Made(made));
        for (place, commands) in commands {
            match place {
                Place::Here => {
                    let database = self.database;
                    errand.parts.push(Part::Said(self.exec_here(&commands, state)));
                    self.database = database;
                }
                Place::Member(member) => errand.parts.push(self.exec_there(member, &commands)),
                Place::Deferred => errand.deferred = commands,
            }
        }
        // Later commands depend on the deferred ones.
        let step = (!errand.deferred.is_empty()).then_some(Step::Again);
        self.errands.list.push_back(errand);
        Some(step)
    }

    fn abort(&mut self, why: &str, state: &mut State) -> Option<Step> {
        self.end_transaction(state);
        self.reply.error(&format!("EXECABORT Transaction discarded because of: {why}"));
        None
    }

    /// `None` if a command has keys on several nodes and cannot be split.
    fn route_queued(&self, state: &mut State) -> Option<Vec<Routed>> {
        let place = |member| match self.directory.here() {
            Some(here) if here == member => Place::Here,
            _ => Place::Member(member),
        };
        let mut routed = Vec::new();
        for (spec, args) in self.transaction.queued()? {
            let is_script = matches!(spec.run, Run::Script);
            let expanded = is_script.then(|| known_script(args.args(), state)).flatten();
            let (spec, args) = expanded.unwrap_or_else(|| (*spec, args.clone()));
            if matches!(spec.run, Run::Own(Own::Script)) && is(args.args().at(1), "flush") {
                // A later EVALSHA of this transaction must not be expanded.
                state.scripts.clear();
            }
            let (parts, combine) = match (spec.run, way(spec, args.args(), &self.directory)) {
                (Run::Own(Own::Script), _) if self.directory.members().len() == 1 => {
                    (vec![(place(0), args.clone()), (Place::Deferred, args)], Combine::First)
                }
                (Run::Own(own), _) => {
                    if own == Own::Script && is(args.args().at(1), "load") {
                        // A later EVALSHA of this transaction needs it.
                        state.scripts.remember(args.args().at(2));
                    }
                    (vec![(Place::Deferred, args)], Combine::First)
                }
                _ if self.is_outdated_part(spec) => (vec![(Place::Deferred, args)], Combine::Only),
                (_, Way::Here) => (vec![(Place::Here, args)], Combine::Only),
                (_, Way::There(member)) => (vec![(place(member), args)], Combine::Only),
                (_, Way::Apart(parts, combine)) => {
                    (parts.into_iter().map(|(it, args)| (place(it), args)).collect(), combine)
                }
                (_, Way::Nowhere) => return None,
            };
            routed.push(Routed { spec, parts, combine });
        }
        Some(routed)
    }

    /// The nodes that run commands of the transaction or watch keys for it.
    fn participants(&self, routed: &[Routed]) -> BTreeSet<Place> {
        let parts = routed.iter().flat_map(|command| &command.parts);
        let members = (0..).zip(self.directory.members());
        let watching = members.filter(|(_, member)| self.transaction.watched_at.contains(member));
        parts
            .map(|(place, _)| *place)
            .filter(|place| *place != Place::Deferred)
            .chain(watching.map(|(number, _)| Place::Member(number)))
            .chain((!self.transaction.watched.is_empty()).then_some(Place::Here))
            .collect()
    }

    fn exec_there(&mut self, member: u16, commands: &Commands) -> Part {
        let word = |word: &[u8]| {
            let mut args = OwnArgs::default();
            args.push(word);
            args
        };
        self.ask(member, word(b"MULTI").args(), false);
        for (_, args) in commands {
            self.ask(member, args.args(), false);
        }
        let part = self.ask(member, word(b"EXEC").args(), true);
        if commands.iter().any(|(spec, _)| is_select(spec)) {
            self.errands.forget_database(self.member(member));
        }
        part
    }

    fn exec_here(&mut self, commands: &Commands, state: &mut State) -> Vec<u8> {
        let before = std::mem::take(&mut self.reply.out);
        self.run_transaction(commands, state);
        std::mem::replace(&mut self.reply.out, before)
    }

    /// Runs the commands of a transaction that waited for other nodes to commit.
    pub fn exec_deferred(&mut self, commands: &Commands) -> Vec<u8> {
        let Some(app) = self.app.clone() else { return Vec::new() };
        self.exec_here(commands, &mut app.lock())
    }
}

fn is_select(spec: &Spec) -> bool {
    matches!(spec.run, Run::Own(Own::Select))
}

/// The commands of each place, and how the reply to each original command is assembled.
fn distribute(
    routed: Vec<Routed>,
    nodes: &BTreeSet<Place>,
) -> (BTreeMap<Place, Commands>, Vec<Made>) {
    let mut commands: BTreeMap<Place, Commands> =
        nodes.iter().map(|place| (*place, Vec::new())).collect();
    let mut made = Vec::new();
    for Routed { spec, mut parts, combine } in routed {
        if is_select(spec) {
            let args = parts[0].1.clone();
            parts.extend(nodes.iter().map(|place| (*place, args.clone())));
        }
        let numbers = parts.into_iter().map(|(place, args)| {
            commands.entry(place).or_default().push((spec, args));
            nodes.iter().position(|node| *node == place).unwrap_or(nodes.len())
        });
        made.push(Made { parts: numbers.collect(), combine });
    }
    (commands, made)
}
