"""Decides whether a history of the engine is legal, by searching for it on PostgreSQL.

The search replays the same statements in other orders, until one gives the same results and final
rows. It starts with the orders that the engine's clients could have observed, in which a statement
runs at any time between its request and its response. That covers an engine that waits longer.

An engine that did not wait can be right too, so the search continues with all other orders. These
must only be free of stale reads: a snapshot includes each commit that was acknowledged before it.
"""

import itertools

from schedule_client import RETRYABLE, Event
from schedule_generator import Step

MAX_REPLAYS = 1000


def without_aborted(schedule, history):
    """Replaces each retryable error by a ROLLBACK, and removes what that transaction did since its first lock."""
    steps, events = list(schedule.steps), dict(history)
    for index, event in history.items():
        if event.result in RETRYABLE:
            number = steps[index].transaction
            earlier = [it for it in history if it < index and steps[it].transaction == number]
            for it in itertools.dropwhile(lambda it: steps[it].is_plain_read(), earlier):
                del events[it]
            steps[index], events[index] = Step(number, "ROLLBACK"), Event(event.sent, event.returned, "ROLLBACK")
    return schedule._replace(steps=steps), events


class Search:
    def __init__(self, oracle, schedule, history):
        self.oracle, self.schedule, self.history = oracle, schedule, history
        self.owner = {it: schedule.steps[it].transaction for it in history}
        self.replays = 0

    def predecessors(self, is_observed):
        """For each step, those that must return before it is sent."""
        steps, history, owner = self.schedule.steps, self.history, self.owner

        def precedes(a, b):
            if owner[a] == owner[b]:
                return a < b
            is_commit = steps[a].sql == "COMMIT" or not self.schedule.transactions[owner[a]].level
            is_first = not any(it < b and owner[it] == owner[b] for it in history)
            takes_snapshot = is_first or not self.schedule.has_snapshot(steps[b]) and steps[b].sql != "COMMIT"
            return history[a].returned < history[b].sent and (is_observed or is_commit and takes_snapshot)

        return {b: {a for a in history if precedes(a, b)} for b in history}

    def orders(self, predecessors, refuted, preemptions, prefix=()):
        """Yields the orders that interrupt a transaction at most this often, and begin with no refuted prefix."""
        remaining = sorted(self.history.keys() - prefix, key=lambda it: self.history[it].returned)
        if not remaining:
            yield prefix
        ready = [it for it in remaining if predecessors[it].issubset(prefix)]
        continuation = [it for it in ready if prefix and self.owner[it] == self.owner[prefix[-1]]]
        for index in ready:
            order = (*prefix, index)
            left = preemptions - (continuation not in ([], [index]))
            if left >= 0 and not any(order[:length] in refuted for length in range(1, len(order) + 1)):
                yield from self.orders(predecessors, refuted, left, order)

    def replay(self, order, predecessors, is_different):
        """Returns the prefix of the order that ran until the first difference, or None if there was none."""
        self.replays += 1
        self.oracle.begin(self.schedule)
        events = self.oracle.history
        for length, index in enumerate(order, 1):
            if self.owner[index] in self.oracle.ended or any(events[it].result is None for it in predecessors[index]):
                return order[:length]
            self.oracle.send(index)
            self.oracle.settle()
            if any(event.result and is_different(it, event.result) for it, event in events.items()):
                return order[:length]
        return None

    def finds(self, rows, is_observed):
        """Whether some order gives the history's results, and these final rows."""
        predecessors, refuted = self.predecessors(is_observed), set()
        # The other orders are numerous. Those with few preemptions are the most likely to match.
        for preemptions in [len(self.history)] if is_observed else range(len(self.history)):
            for order in self.orders(predecessors, refuted, preemptions):
                prefix = self.replay(order, predecessors, lambda it, result: result != self.history[it].result)
                final_rows, events = self.oracle.finish(), self.oracle.history
                if not prefix and final_rows == rows and all(events[it].result == self.history[it].result for it in order):
                    return True
                if self.replays >= MAX_REPLAYS:
                    return False
                refuted.add(prefix or order)
        return False

    def finds_deadlock(self):
        """Whether PostgreSQL aborts a transaction in some order that the clients could have observed."""
        predecessors, refuted = self.predecessors(is_observed=True), set()
        for order in itertools.islice(self.orders(predecessors, refuted, len(self.history)), MAX_REPLAYS):
            refuted.add(self.replay(order, predecessors, lambda _, result: result in RETRYABLE) or order)
            self.oracle.finish()
            if has_abort(self.oracle.history):
                return True
        return False


def has_abort(history):
    return any(event.result in RETRYABLE for event in history.values())


def judge(oracle, schedule, history, rows):
    """Returns `legal`, `reordered` if only an order that the clients did not observe matches, or the violation."""
    if has_abort(history) and schedule.is_keyed_at_read_committed():
        oracle.run(schedule, None)
        if not has_abort(oracle.history) and not Search(oracle, schedule, history).finds_deadlock():
            return "the engine aborted a keyed schedule at READ COMMITTED that PostgreSQL completes"
    search = Search(oracle, *without_aborted(schedule, history))
    if search.finds(rows, is_observed=True):
        return "legal"
    if search.finds(rows, is_observed=False):
        return "reordered"
    return "no execution on PostgreSQL has these results"
