//! Actors on a paused clock: a sleep returns once every actor is idle.

use std::sync::{Arc, Mutex};

use tokio::sync::watch;
use tokio::time::sleep;

use super::*;
use crate::{Actors, CallError, Child, ChildSpec, Inbox, Reply, SendError, Supervisor};

const SECOND: Duration = Duration::from_secs(1);

type Log = Arc<Mutex<Vec<&'static str>>>;
type Action = Box<dyn FnOnce(&mut Probe, &Context<Message>) + Send>;

enum Message {
    Note(&'static str),
    Sleep(Duration),
    Run(Action),
    Count(Reply<u32>),
}

/// Records what happens to it.
struct Probe {
    log: Log,
    handled: u32,
    timer: Timer,
}

impl Actor for Probe {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        self.handled += 1;
        match message {
            Message::Note(note) => self.log.lock().unwrap().push(note),
            Message::Sleep(time) => sleep(time).await,
            Message::Run(action) => action(self, cx),
            Message::Count(reply) => reply.send(self.handled),
        }
        Ok(())
    }

    fn reject(&mut self, _: Message) {
        self.log.lock().unwrap().push("rejected");
    }

    async fn stopping(&mut self, cx: &Context<Message>) {
        self.log.lock().unwrap().push(if cx.is_stopping() { "stopped" } else { "crashed" });
    }
}

struct Fixture {
    actors: Arc<Actors>,
    inbox: Inbox<Message>,
    log: Log,
}

impl Fixture {
    fn start() -> (Self, Child) {
        let (actors, inbox, log) = (Actors::new(), Inbox::new(3), Log::default());
        let shared = Arc::clone(&log);
        let spec = ChildSpec::actor_with_inbox("probe", &inbox, move |cx| Probe {
            log: Arc::clone(&shared),
            handled: 0,
            timer: cx.timer(|| Message::Note("timer")),
        });
        assert!(matches!(inbox.try_send(Message::Note("early")), Err(SendError::NotRunning(_))));
        let child = Supervisor::root(Arc::clone(&actors)).spawn(spec, drop);
        (Self { actors, inbox, log }, child)
    }

    fn send(&self, message: Message) {
        assert!(self.inbox.try_send(message).is_ok());
    }

    fn run(&self, action: impl FnOnce(&mut Probe, &Context<Message>) + Send + 'static) {
        self.send(Message::Run(Box::new(action)));
    }

    async fn log_after(&self, time: Duration) -> Vec<&'static str> {
        sleep(time).await;
        std::mem::take(&mut self.log.lock().unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_inbox_refuses_and_a_waiting_sender_gets_the_next_slot() {
    let (it, _child) = Fixture::start();
    (0..3).for_each(|_| it.send(Message::Sleep(SECOND)));
    let refused = it.inbox.try_send(Message::Note("refused"));
    assert!(matches!(refused, Err(SendError::Full { capacity: 3, .. })));
    assert_eq!(it.inbox.call(Message::Count, SECOND).await, Err(CallError::Timeout(SECOND)));
    assert_eq!(it.inbox.call(Message::Count, SECOND * 9).await, Ok(5));
    let status = it.actors.status().remove(0);
    assert_eq!((status.depth, status.capacity, status.handled), (0, 3, 5));
}

#[tokio::test(start_paused = true)]
async fn a_crash_cleans_up_loses_the_mailbox_and_starts_with_fresh_state() {
    let (it, _child) = Fixture::start();
    it.run(|_, _| panic!("on purpose"));
    assert_eq!(it.inbox.call(Message::Count, SECOND).await, Err(CallError::NoReply));
    // Sent during the backoff, and delivered to the next life.
    assert_eq!(it.inbox.call(Message::Count, SECOND).await, Ok(1));
    assert_eq!(it.log_after(SECOND).await, ["crashed"]);
    assert_eq!(it.actors.status()[0].restarts, 1);
}

#[tokio::test(start_paused = true)]
async fn an_injected_panic_and_a_panic_in_a_task_interrupt_a_long_handler() {
    let (it, _child) = Fixture::start();
    it.send(Message::Sleep(SECOND * 100));
    sleep(SECOND).await;
    it.actors.crash("probe").unwrap();
    assert_eq!(it.log_after(SECOND).await, ["crashed"]);
    it.run(|_, cx| {
        cx.spawn(async {
            sleep(SECOND).await;
            panic!("on purpose");
        });
    });
    it.send(Message::Sleep(SECOND * 100));
    assert_eq!(it.log_after(SECOND * 2).await, ["crashed"]);
    it.actors.crash("probe").unwrap();
    assert_eq!(it.log_after(SECOND).await, ["crashed"], "an idle actor crashes too");
    assert_eq!(it.actors.status()[0].restarts, 3);
}

#[tokio::test(start_paused = true)]
async fn a_stop_finishes_the_handler_rejects_the_rest_and_aborts_tasks() {
    let (it, child) = Fixture::start();
    let held = Arc::new(());
    let by_task = Arc::clone(&held);
    it.run(move |_, cx| {
        cx.spawn(async move {
            std::future::pending::<()>().await;
            drop(by_task);
        });
    });
    it.send(Message::Sleep(SECOND * 2));
    it.send(Message::Note("waiting"));
    sleep(SECOND).await;
    child.stop(SECOND * 9).await;
    assert_eq!(Arc::strong_count(&held), 1);
    assert_eq!(it.log_after(Duration::ZERO).await, ["rejected", "stopped"]);
    assert_eq!(it.inbox.call(Message::Count, SECOND).await, Err(CallError::NotRunning));
    assert!(it.actors.status().is_empty());
}

#[tokio::test(start_paused = true)]
async fn changes_coalesce_while_the_actor_is_busy() {
    let (it, _child) = Fixture::start();
    let (value, watched) = watch::channel(0);
    it.run(|_, cx| cx.watch(watched, || Message::Note("changed")));
    it.send(Message::Sleep(SECOND * 100));
    for next in 0..50 {
        sleep(SECOND).await;
        value.send_replace(next);
    }
    // One message waited in the mailbox; one more covers the changes made meanwhile.
    assert_eq!(it.log_after(SECOND * 100).await, ["changed", "changed"]);
}

#[tokio::test(start_paused = true)]
async fn a_timer_fires_once_and_never_after_it_was_canceled() {
    let (it, _child) = Fixture::start();
    it.run(|probe, _| {
        probe.timer.set(SECOND * 9);
        probe.timer.set_at_most(SECOND);
        probe.timer.set_at_most(SECOND * 5);
    });
    assert_eq!(it.log_after(SECOND * 2).await, ["timer"]);
    it.run(|probe, _| probe.timer.set(SECOND));
    it.send(Message::Sleep(SECOND * 2));
    it.run(|probe, _| probe.timer.cancel());
    assert!(it.log_after(SECOND * 20).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn periodic_messages_do_not_pile_up_behind_a_busy_actor() {
    let (it, _child) = Fixture::start();
    it.run(|_, cx| cx.every(SECOND * 2, || Message::Note("tick")));
    it.send(Message::Sleep(SECOND * 100));
    assert_eq!(it.log_after(SECOND * 103).await, ["tick", "tick"]);
}
