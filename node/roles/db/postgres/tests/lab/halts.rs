//! Stops what takes milliseconds half way, so that a fault meets it there in every run.

use std::time::{Duration, Instant};

use rung_proto::NodeId;
use tokio::time::{sleep, timeout};

use super::{Lab, PATIENCE, Shared};

/// What the group does on the way to another primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    Seal,
    Appoint,
    Begin,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Halt {
    #[default]
    None,
    Before(Step),
    Reached(Step),
}

impl Shared {
    /// Returns when the group may take this step.
    pub(super) async fn pass(&self, step: Step) {
        if *self.halt.borrow() == Halt::Before(step) {
            self.halt.send_replace(Halt::Reached(step));
        }
        let _ = self.halt.subscribe().wait_for(|halt| *halt != Halt::Reached(step)).await;
    }
}

impl Lab {
    /// Has a copy promoted up to that step. The rest waits for [`Lab::go_on`].
    pub async fn promote_until(&self, number: u64, step: Step) {
        self.shared.halt.send_replace(Halt::Before(step));
        self.wish(number);
        let mut halt = self.shared.halt.subscribe();
        let reached = timeout(PATIENCE, halt.wait_for(|halt| *halt == Halt::Reached(step)));
        assert!(reached.await.is_ok(), "it does not come to {step:?}");
        self.wish.send_replace(None);
    }

    pub fn go_on(&self) {
        self.shared.halt.send_replace(Halt::None);
        self.shared.ration.lock().unwrap().clear();
    }

    /// Mends a node's cable for so many bytes, and waits until it has got them. Only
    /// connections that it opens after [`Lab::go_on`] get more.
    pub async fn mend_for(&self, number: u64, bytes: usize) {
        self.shared.ration.lock().unwrap().insert(NodeId(number), bytes);
        self.mend(number);
        let until = Instant::now() + PATIENCE;
        while self.shared.ration.lock().unwrap()[&NodeId(number)] > 0 {
            assert!(Instant::now() < until, "n{number} asks for less");
            sleep(Duration::from_millis(5)).await;
        }
    }
}
