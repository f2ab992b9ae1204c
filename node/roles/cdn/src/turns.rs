//! One fetch for many who miss the same.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

/// What is being fetched.
#[derive(Debug, Default)]
pub struct Turns(Mutex<HashMap<Box<[u8]>, watch::Receiver<()>>>);

/// Something that a request waits for, usually another request's turn, and a deadline.
#[derive(Debug)]
pub struct Turn(watch::Receiver<()>, Option<Instant>);

impl Turn {
    /// A turn that is already over.
    pub(crate) fn ready() -> Turn {
        Turn(watch::channel(()).1, None)
    }

    /// Runs `work` in the blocking pool. The turn is over when it returns.
    pub(crate) fn of_blocking(work: impl FnOnce() + Send + 'static) -> Turn {
        let (sender, receiver) = watch::channel(());
        tokio::task::spawn_blocking(move || {
            work();
            drop(sender);
        });
        Turn(receiver, None)
    }

    /// Returns when it is over, however it went.
    pub async fn over(mut self) {
        match self.1 {
            Some(deadline) => {
                drop(tokio::time::timeout_at(deadline.into(), self.0.changed()).await)
            }
            None => drop(self.0.changed().await),
        }
    }
}

/// A condition that becomes true once. Requests wait for it only until a deadline.
#[derive(Debug)]
pub struct Gate {
    is_open: AtomicBool,
    opened: watch::Sender<()>,
    deadline: Instant,
}

impl Gate {
    pub fn new(timeout: Duration) -> Gate {
        let (is_open, opened) = (AtomicBool::new(false), watch::Sender::new(()));
        Gate { is_open, opened, deadline: Instant::now() + timeout }
    }

    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::SeqCst)
    }

    pub fn open(&self) {
        self.is_open.store(true, Ordering::SeqCst);
        self.opened.send_replace(());
    }

    /// Returns `None` after the deadline.
    pub fn turn(&self) -> Option<Turn> {
        let turn = Turn(self.opened.subscribe(), Some(self.deadline));
        if self.is_open() {
            return Some(Turn::ready());
        }
        (Instant::now() < self.deadline).then_some(turn)
    }
}

/// One's own turn. Dropping it ends it.
#[derive(Debug)]
pub struct Mine {
    turns: Arc<Turns>,
    key: Box<[u8]>,
    _wakes: watch::Sender<()>,
}

impl Turns {
    /// The turn to fetch `key`, or that of the request that has it.
    pub fn take(self: &Arc<Self>, key: &[u8]) -> Result<Mine, Turn> {
        let mut running = self.0.lock();
        if let Some(other) = running.get(key) {
            return Err(Turn(other.clone(), None));
        }
        let (sender, receiver) = watch::channel(());
        running.insert(key.into(), receiver);
        Ok(Mine { turns: Arc::clone(self), key: key.into(), _wakes: sender })
    }
}

impl Drop for Mine {
    fn drop(&mut self) {
        self.turns.0.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn everybody_waits_for_the_one_who_fetches() {
        let turns = Arc::new(Turns::default());
        let mine = turns.take(b"a").unwrap();
        let others = [turns.take(b"a").unwrap_err(), turns.take(b"a").unwrap_err()];
        assert!(turns.take(b"b").is_ok());
        let waiting = tokio::spawn(async move {
            for other in others {
                other.over().await;
            }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        drop(mine);
        waiting.await.unwrap();
        assert!(turns.take(b"a").is_ok());
    }
}
