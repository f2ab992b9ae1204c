//! EXEC of commands whose keys are on other nodes: each node runs its part atomically.

use std::collections::{BTreeMap, BTreeSet};

use rung_resp::table::{Own, Run, Spec};
use rung_resp::{Commands, OwnArgs, Refusal, Step, is};

use crate::app::State;
use crate::session::errands::{Errand, Part};
use crate::session::route::{Combine, Made, Way, way};
use crate::session::spread::known_script;
use crate::session::{Delay, Session};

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
    /// Runs EXEC, with other nodes if they have some of its keys.
    pub(super) fn exec(&mut self, state: &mut State) -> Option<Step> {
        if !self.local.check_exec(&mut state.keys) {
            return None;
        }
        if !self.is_spread() {
            self.local.exec(&mut state.keys, &self.part_veto());
            return None;
        }
        if self.directory.members().is_empty() {
            return Some(self.postpone(Delay::Unsettled));
        }
        let Some(routed) = self.route_queued(state) else {
            self.local.abort(&Refusal::CrossSlot.to_string(), &mut state.keys);
            return None;
        };
        let nodes = self.participants(&routed);
        let members = nodes.iter().filter_map(|place| match place {
            Place::Member(member) => Some(*member),
            Place::Here | Place::Deferred => None,
        });
        if members.clone().next().is_none() {
            self.local.exec(&mut state.keys, &self.part_veto());
            return None;
        }
        if let Some(step) = self.unopened(members) {
            return Some(step);
        }
        // Only one node can check its watched keys and commit in one step.
        if self.local.transaction.is_watching() && nodes.len() > 1 {
            let why = "the watched and modified keys are on different nodes; give them a common \
                       {hash tag}";
            self.local.abort(why, &mut state.keys);
            return None;
        }
        // Its own EXEC ends what a node watches.
        self.watched_at.clear();
        self.local.end_transaction(&mut state.keys);
        let (commands, made) = distribute(routed, &nodes);
        let mut errand = Errand::new(Vec::new(), Combine::Made(made));
        for (place, commands) in commands {
            match place {
                Place::Here => {
                    let database = self.local.database;
                    errand.parts.push(Part::Said(self.exec_here(&commands, state)));
                    self.local.database = database;
                }
                Place::Member(member) => errand.parts.push(self.exec_there(member, &commands)),
                Place::Deferred => errand.deferred = commands,
            }
        }
        // Later commands depend on the deferred ones.
        let step = (!errand.deferred.is_empty()).then_some(Step::Again);
        self.errands.list.push_back(errand);
        step
    }

    /// `None` if a command has keys on several nodes and cannot be split.
    fn route_queued(&self, state: &mut State) -> Option<Vec<Routed>> {
        let place = |member| match self.directory.here() {
            Some(here) if here == member => Place::Here,
            _ => Place::Member(member),
        };
        let mut routed = Vec::new();
        for (spec, args) in self.local.transaction.queued()? {
            let is_script = matches!(spec.run, Run::Script);
            let expanded = is_script.then(|| known_script(args.args(), state)).flatten();
            let (spec, args) = expanded.unwrap_or_else(|| (*spec, args.clone()));
            if matches!(spec.run, Run::Own(Own::Script)) && is(args.args().at(1), "flush") {
                // A later EVALSHA of this transaction must not be expanded.
                state.keys.scripts.clear();
            }
            let (parts, combine) = match (spec.run, way(spec, args.args(), &self.directory)) {
                (Run::Own(Own::Script), _) if self.directory.members().len() == 1 => {
                    (vec![(place(0), args.clone()), (Place::Deferred, args)], Combine::First)
                }
                (Run::Own(own), _) => {
                    if own == Own::Script && is(args.args().at(1), "load") {
                        // A later EVALSHA of this transaction needs it.
                        state.keys.scripts.remember(args.args().at(2));
                    }
                    (vec![(Place::Deferred, args)], Combine::First)
                }
                _ if self.part_veto()(spec).is_some() => {
                    (vec![(Place::Deferred, args)], Combine::Only)
                }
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
        let watching = members.filter(|(_, member)| self.watched_at.contains(member));
        parts
            .map(|(place, _)| *place)
            .filter(|place| *place != Place::Deferred)
            .chain(watching.map(|(number, _)| Place::Member(number)))
            .chain((!self.local.transaction.watched.is_empty()).then_some(Place::Here))
            .collect()
    }

    fn exec_there(&mut self, member: u16, commands: &Commands) -> Part {
        self.ask(member, OwnArgs::of(["MULTI"]).args(), false);
        for (_, args) in commands {
            self.ask(member, args.args(), false);
        }
        let part = self.ask(member, OwnArgs::of(["EXEC"]).args(), true);
        if commands.iter().any(|(spec, _)| is_select(spec)) {
            self.errands.forget_database(self.member(member));
        }
        part
    }

    fn exec_here(&mut self, commands: &Commands, state: &mut State) -> Vec<u8> {
        let before = std::mem::take(&mut self.local.reply.out);
        self.local.run_transaction(commands, &mut state.keys, &self.part_veto());
        std::mem::replace(&mut self.local.reply.out, before)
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
