//! What a session declared and a leader keeps in memory alone. A crash loses it,
//! and the session declares it again to the next one.

use std::collections::BTreeMap;

use rung_queue::link::{Binding, Destination, Question};

/// Questions that are asked again, in the order in which they depend on each other.
#[derive(Debug, Default)]
pub struct Topology {
    exchanges: BTreeMap<String, Question>,
    queues: BTreeMap<String, Question>,
    bindings: Vec<Binding>,
}

impl Topology {
    /// Takes in what was asked and done.
    pub fn observe(&mut self, question: &Question) {
        match question {
            Question::DeclareExchange { name, passive: false, durable: false, .. } => {
                self.exchanges.insert(name.clone(), question.clone());
            }
            Question::DeclareQueue { name, passive: false, durable, exclusive, .. }
                if *exclusive || !durable =>
            {
                self.queues.insert(name.clone(), question.clone());
            }
            Question::Bind(binding)
                if self.is_mortal(binding) && !self.bindings.contains(binding) =>
            {
                self.bindings.push(binding.clone());
            }
            Question::Unbind(binding) => self.bindings.retain(|other| other != binding),
            Question::DeleteExchange { name, .. } => self.forget_exchange(name),
            Question::DeleteQueue { name, .. } => self.forget_queue(name),
            _ => {}
        }
    }

    fn is_mortal(&self, binding: &Binding) -> bool {
        self.exchanges.contains_key(&binding.source)
            || match &binding.destination {
                Destination::Queue(name) => self.queues.contains_key(name),
                Destination::Exchange(name) => self.exchanges.contains_key(name),
            }
    }

    fn forget_exchange(&mut self, name: &str) {
        self.exchanges.remove(name);
        self.bindings.retain(|binding| {
            binding.source != name
                && !matches!(&binding.destination, Destination::Exchange(other) if other == name)
        });
    }

    /// The queue is gone, by our doing or another's.
    pub fn forget_queue(&mut self, name: &str) {
        self.queues.remove(name);
        self.bindings.retain(
            |binding| !matches!(&binding.destination, Destination::Queue(other) if other == name),
        );
    }

    /// The last consumer that this session had on a queue has ended: one that deletes
    /// itself is gone, or is declared again by whoever still consumes from it.
    pub fn left_queue(&mut self, name: &str) {
        let queue = self.queues.get(name);
        if matches!(queue, Some(Question::DeclareQueue { auto_delete: true, .. })) {
            self.forget_queue(name);
        }
    }

    /// What a new leader is asked first.
    pub fn questions(&self) -> impl Iterator<Item = Question> + '_ {
        let declared = self.exchanges.values().chain(self.queues.values()).cloned();
        declared.chain(self.bindings.iter().cloned().map(Question::Bind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(name: &str, durable: bool, auto_delete: bool) -> Question {
        Question::DeclareQueue {
            name: name.into(),
            passive: false,
            durable,
            exclusive: false,
            auto_delete,
            arguments: Default::default(),
        }
    }

    fn bind(source: &str, queue: &str) -> Binding {
        Binding {
            source: source.into(),
            destination: Destination::Queue(queue.into()),
            routing_key: "key".into(),
            arguments: Default::default(),
        }
    }

    #[test]
    fn only_what_dies_with_a_leader_is_declared_again() {
        let mut topology = Topology::default();
        topology.observe(&queue("durable", true, false));
        topology.observe(&Question::Bind(bind("amq.direct", "durable")));
        assert_eq!(topology.questions().count(), 0);
        topology.observe(&queue("mortal", false, true));
        topology.observe(&Question::Bind(bind("amq.direct", "mortal")));
        topology.observe(&Question::Bind(bind("amq.direct", "mortal")));
        let again: Vec<Question> = topology.questions().collect();
        assert_eq!(
            again,
            [queue("mortal", false, true), Question::Bind(bind("amq.direct", "mortal"))]
        );
        topology.left_queue("mortal");
        assert_eq!(topology.questions().count(), 0);
    }
}
