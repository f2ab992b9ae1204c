//! Sessions come, go, and come back over another link.

use std::time::Duration;

use super::Leader;
use crate::job::queue_of;
use crate::link::{FromBroker, Held, Hello, Settlement};
use crate::outbox::Outbox;
use crate::session::{Hand, Session, SessionId};

/// A session whose link broke is waited for so long before what it holds goes to others.
const ABSENT: Duration = Duration::from_secs(2);

impl Leader {
    /// A session has a link. It may be known from an earlier one.
    pub fn open(&mut self, hello: Hello, outbox: Outbox) {
        let id = SessionId::from_be_bytes(hello.session);
        self.end_consumers(id);
        let mut session = Session {
            instance: hello.instance,
            outbox: Some(outbox),
            delivers: true,
            knows_lineage: false,
            ..self.sessions.remove(&id).unwrap_or_default()
        };
        if hello.lineage.is_some() && hello.lineage != self.lineage {
            session.say(FromBroker::QueuesLost);
        }
        session.channels.clear();
        // The session repeats all unanswered requests on the new link.
        session.deferred.clear();
        session.barrier = 0;
        if let Some((why, _)) = &self.blocked {
            session.say(FromBroker::Blocked { why: why.clone() });
        }
        let mut before = std::mem::take(&mut session.hands);
        self.sessions.insert(id, session);
        for held in hello.held {
            match before.remove(&held.job) {
                Some(hand) => {
                    let hand = Hand { consumer: held.consumer, ..hand };
                    if let Some(session) = self.sessions.get_mut(&id) {
                        session.hold(held.job, hand);
                    }
                }
                None => self.claim(id, held),
            }
        }
        // What it has not received.
        for (job, hand) in before {
            self.settle_one(job, hand, Settlement::Return);
        }
    }

    /// A client holds a job that another leader has delivered, unless somebody else has got
    /// it since.
    fn claim(&mut self, id: SessionId, Held { job, consumer }: Held) {
        let number = queue_of(job.place);
        let queue = self.queues.get_mut(&number).filter(|_| job.is_durable());
        let Some(queue) = queue.filter(|queue| !queue.is_taken(job.place)) else { return };
        let known = queue.window.take(job.place);
        queue.take(job.place, known.as_ref().map_or(0, |it| it.sizes().body));
        queue.unacked += 1;
        let returns = known.map_or(0, |it| it.returns);
        let hand = Hand { queue: number, consumer, channel: None, returns, size: None, job: None };
        if let Some(session) = self.sessions.get_mut(&id) {
            session.hold(job, hand);
        }
    }

    /// A link has ended. The session may come back over another one.
    pub fn lost(&mut self, id: SessionId, link: u64) {
        if let Some(session) = self.sessions.get_mut(&id)
            && session.outbox.take_if(|outbox| outbox.link == link).is_some()
        {
            self.look_for(id, link, ABSENT);
        }
    }

    pub(super) fn end_absent(&mut self, id: SessionId, _link: u64) {
        if self.sessions.get(&id).is_some_and(|session| session.outbox.is_none()) {
            self.goodbye(id);
        }
    }

    /// A client has gone: what it holds goes back, and what was its alone ends.
    pub fn goodbye(&mut self, id: SessionId) {
        self.end_consumers(id);
        let Some(session) = self.sessions.remove(&id) else { return };
        for (job, hand) in session.hands {
            self.settle_one(job, hand, Settlement::Return);
        }
        let ends = |(number, queue): (&u32, &crate::queue::Queue)| {
            let is_left =
                session.left.contains(number) && queue.auto_delete && queue.consumers == 0;
            (queue.owner == Some(id) || is_left).then_some(*number)
        };
        let ended: Vec<u32> = self.queues.iter().filter_map(ends).collect();
        ended.into_iter().for_each(|queue| self.remove_queue(queue));
    }

    /// Its consumers end without their queues.
    fn end_consumers(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let consumers: Vec<u32> = session.consumers.keys().copied().collect();
        for consumer in consumers {
            if let Some(queue) = self.end_consumer(id, consumer)
                && let Some(session) = self.sessions.get_mut(&id)
            {
                session.left.insert(queue);
            }
        }
    }

    /// Room has come on a link, or hands are free.
    pub fn has_room(&mut self, id: SessionId, link: u64) {
        let outbox = self.sessions.get_mut(&id).and_then(|session| session.outbox.as_mut());
        if let Some(outbox) = outbox.filter(|outbox| outbox.link == link) {
            outbox.has_room();
            self.line_up(id);
        }
    }

    /// The consumers of a channel hold at most so many jobs together.
    pub fn limit_channel(&mut self, id: SessionId, channel: u16, most: u16) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.channels.entry(channel).or_default().most = most.into();
            self.line_up(id);
        }
    }

    /// Whether a session takes new jobs.
    pub fn set_delivers(&mut self, id: SessionId, delivers: bool) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.delivers = delivers;
            self.line_up(id);
        }
    }

    /// Tells all sessions that publishing waits, or no longer.
    pub fn set_blocked(&mut self, blocked: Option<(String, bool)>) {
        if self.blocked == blocked {
            return;
        }
        let told = match &blocked {
            Some((why, _)) => FromBroker::Blocked { why: why.clone() },
            None => FromBroker::Unblocked,
        };
        let is_news = self.blocked.is_some() != blocked.is_some();
        self.blocked = blocked;
        if is_news {
            self.sessions.values_mut().for_each(|session| session.say(told.clone()));
        }
    }

    /// Whether that is the link of the session, and no earlier one.
    pub fn is_current(&self, id: SessionId, link: u64) -> bool {
        let outbox = self.sessions.get(&id).and_then(|session| session.outbox.as_ref());
        outbox.is_some_and(|outbox| outbox.link == link)
    }
}
