//! Skips the polls of a future that has not been woken.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

struct Signal {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Wraps a future for a rare event, such as a failover, that a busy task waits for.
///
/// `select!` polls all of its branches for every message. Polling a `watch` channel takes a lock
/// that the sessions of all threads share; this wrapper reads one flag instead.
pub fn when_woken<F: Future>(future: F) -> impl Future<Output = F::Output> + Unpin {
    let mut future = Box::pin(future);
    let mut last: Option<Arc<Signal>> = None;
    poll_fn(move |cx| {
        if let Some(signal) = &last
            && !signal.is_woken.load(Ordering::Acquire)
            && signal.task.will_wake(cx.waker())
        {
            return Poll::Pending;
        }
        let signal = Signal { is_woken: AtomicBool::new(false), task: cx.waker().clone() };
        let waker = Waker::from(Arc::clone(last.insert(Arc::new(signal))));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn the_future_is_polled_only_after_a_wake_or_by_another_task() {
        let ((sender, mut receiver), polls) = (oneshot::channel(), Cell::new(0));
        let mut future = when_woken(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            receiver.poll_unpin(cx)
        }));
        let task = |()| Arc::new(Signal { is_woken: false.into(), task: Waker::noop().clone() });
        let tasks = [(); 2].map(task);
        let [first, second] = tasks.clone().map(Waker::from);
        let mut poll = |waker: &Waker| future.poll_unpin(&mut Context::from_waker(waker));
        for (waker, expected) in [(&first, 1), (&first, 1), (&second, 2), (&second, 2)] {
            assert_eq!((poll(waker), polls.get()), (Poll::Pending, expected));
        }
        sender.send(7).unwrap();
        assert_eq!(tasks.map(|task| task.is_woken.load(Ordering::Acquire)), [false, true]);
        assert_eq!(poll(&second), Poll::Ready(Ok(7)));
    }
}
