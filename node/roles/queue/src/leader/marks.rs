//! Writes delivery marks before the deliveries that they cover; see [`crate::marks`].

use super::Leader;
use crate::marks::INTERVAL;

impl Leader {
    /// Requests marks for as many jobs at the head of a queue as its clients can take now.
    pub(super) fn mark_head(&mut self, number: u32) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        if queue.window.first().is_none_or(|(place, _)| queue.marks.is_requested(place)) {
            return;
        }
        let credits = queue.takers.iter().filter_map(|taker| {
            self.sessions.get(&taker.session).map(|session| session.credit(taker.consumer))
        });
        let wanted = credits.fold(queue.gets.len(), usize::saturating_add);
        for place in queue.window.places().take(wanted.max(1)) {
            queue.marks.request(place);
        }
        // Message counts are reported after the deliveries that this write unblocks.
        queue.changed_in = self.batch_number;
        self.write_marks(number);
    }

    /// Marks a new job in the transaction that stores it if a consumer is waiting for it.
    pub(super) fn mark_incoming(&mut self, number: u32, place: i64) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        if !queue.takers.is_empty() && queue.ready() == 0 && queue.marks.request(place) {
            self.write_marks(number);
        }
    }

    pub(super) fn mark_delivered(&mut self, number: u32, place: i64) {
        let Some(queue) = self.queues.get_mut(&number).filter(|queue| queue.durable) else {
            return;
        };
        if queue.marks.record_delivery(place) {
            self.write_marks(number);
        } else if !std::mem::replace(&mut queue.marks.has_timer, true) {
            self.review_marks_after(INTERVAL, number);
        }
    }

    /// Runs once per interval while a queue is delivering, and releases unused lookahead.
    pub(super) fn review_marks(&mut self, number: u32) {
        // Marks that have just become durable are used before they can be lowered.
        self.deliver_from(number);
        let Some(queue) = self.queues.get_mut(&number) else { return };
        let is_pending = queue.marks.written_in > self.settled_batch;
        let is_lowered = !is_pending && queue.marks.end_interval();
        queue.marks.has_timer = is_pending || !queue.marks.is_idle();
        if queue.marks.has_timer {
            self.review_marks_after(INTERVAL, number);
        }
        if is_lowered {
            self.write_marks(number);
        }
    }

    fn write_marks(&mut self, number: u32) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        if std::mem::replace(&mut queue.marks.written_in, self.batch_number) != self.batch_number {
            self.batch.marked.push(number);
        }
        if !std::mem::replace(&mut queue.marks.has_timer, true) {
            self.review_marks_after(INTERVAL, number);
        }
    }
}
