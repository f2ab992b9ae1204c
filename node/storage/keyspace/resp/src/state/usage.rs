//! What the commands of a sharded key space reveal about how the app uses its keys.

use rung_cache::Key;

use crate::commands::table::{self, Spec};
use crate::protocol::{Args, slot};
use crate::state::State;

impl State {
    /// Exempts the keys of a command from eviction.
    pub(crate) fn mark_queues(&mut self, spec: &Spec, args: Args, database: u8) {
        if self.partition.is_some() {
            for place in table::key_places(spec, args) {
                self.store.mark_queue(Key::new(database, args.at(place)));
            }
        }
    }

    /// Inspects a command before it runs.
    #[inline]
    pub(crate) fn note_usage(&mut self, spec: &Spec, args: Args, database: u8) {
        if spec.is(table::POPS) {
            self.mark_queues(spec, args, database);
        }
        let (first, last, _) = spec.keys;
        let has_several_keys = spec.is(table::MOVABLE) || i16::from(first) != i16::from(last);
        // These accept keys on any nodes.
        if has_several_keys
            && !matches!(spec.name, "del" | "unlink" | "exists" | "touch" | "mget" | "mset")
        {
            self.note_slots([(spec, args)].into_iter());
        }
    }

    /// Inspects commands that must run on one node.
    pub(crate) fn note_slots<'a>(&mut self, commands: impl Iterator<Item = (&'a Spec, Args<'a>)>) {
        if self.partition.is_none() || self.needs_one_node {
            return;
        }
        let mut slots = commands.flat_map(|(spec, args)| {
            table::key_places(spec, args).into_iter().map(move |place| slot(args.at(place)))
        });
        self.needs_one_node = slots.next().is_some_and(|first| slots.any(|other| other != first));
    }
}
