//! The way of a session to the broker that leads, whichever that is.

use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use rung_proto::NodeId;
use rung_queue::link::{FromBroker, Link, ToBroker};
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, watch};

use crate::directory::Directory;
use crate::remote;
use crate::server::Shared;
use crate::session::Session;

/// Between attempts to find a leader, from the first pause to the longest.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));
/// What a former leader that lives has said is here within that time.
const LAST_WORDS: Duration = Duration::from_millis(50);
/// A broker hears that its client has gone within that time, or finds out.
const GOODBYE: Duration = Duration::from_millis(200);
/// How long the response to that is awaited.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// See the [module](self).
pub struct Way {
    search: Search,
    state: State,
    /// Before the next attempt; it grows while brokers say that they do not lead.
    pause: Duration,
}

enum State {
    Seeking(Boxed<Found>),
    Linked { link: Link, replaced: Boxed<()> },
}

/// What happened on the way.
pub enum Event {
    /// A link begins. Nothing was said on it yet.
    Linked,
    Said(FromBroker),
    /// The link has ended.
    Lost,
    /// The broker takes more words.
    Listens,
}

/// A link, and the node that it leads to.
struct Found {
    link: Link,
    node: NodeId,
}

impl Way {
    pub fn new(shared: Arc<Shared>, app: &str) -> Self {
        let directory = shared.config.directory.clone();
        let search = Search { shared, app: app.to_owned(), directory };
        let finding = search.clone().find(None, Duration::ZERO);
        Self { search, state: State::Seeking(Box::pin(finding)), pause: PAUSES.0 }
    }

    /// Waits for what happens next. It may be given up at any time. Words of the broker
    /// are taken only if somebody `hears` them, and room for more is told only if there
    /// `is_more` to say.
    pub async fn next(&mut self, is_more: bool, hears: bool) -> Event {
        let event = match &mut self.state {
            State::Seeking(finding) => {
                let Found { link, node } = finding.await;
                let replaced = Box::pin(self.search.clone().replaced(node));
                self.state = State::Linked { link, replaced };
                return Event::Linked;
            }
            State::Linked { link: Link { to_broker, from_broker }, replaced } => tokio::select! {
                said = from_broker.recv(), if hears => match said {
                    Some(FromBroker::NotLeader { leader }) => Err(leader),
                    Some(said) => Ok(Event::Said(said)),
                    None => Err(None),
                },
                () = room(to_broker), if is_more => Ok(Event::Listens),
                () = replaced => Err(None),
            },
        };
        match event {
            Ok(event) => {
                if matches!(event, Event::Said(_)) {
                    self.pause = PAUSES.0;
                }
                event
            }
            Err(hint) => {
                self.seek(hint);
                Event::Lost
            }
        }
    }

    /// A further event, if there is one already.
    pub fn next_now(&mut self) -> Option<Event> {
        let State::Linked { link, .. } = &mut self.state else {
            return None;
        };
        let hint = match link.from_broker.try_recv() {
            Ok(FromBroker::NotLeader { leader }) => leader,
            Ok(said) => return Some(Event::Said(said)),
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Disconnected) => None,
        };
        self.seek(hint);
        Some(Event::Lost)
    }

    fn seek(&mut self, hint: Option<NodeId>) {
        let finding = self.search.clone().find(hint, self.pause);
        self.state = State::Seeking(Box::pin(finding));
        self.pause = (self.pause * 2).min(PAUSES.1);
    }

    /// Tells the broker what it is to hear, as far as it listens.
    pub fn tell(&self, session: &mut Session) {
        let State::Linked { link, .. } = &self.state else {
            return;
        };
        while session.has_next()
            && let Ok(room) = link.to_broker.try_reserve()
            && let Some(word) = session.next()
        {
            room.send(word);
        }
    }

    /// The client has gone for good, and nothing more will be said.
    /// With `awaits_cleanup`, returns when the broker has deleted the session's exclusive queues.
    pub async fn take_leave(self, awaits_cleanup: bool) {
        let State::Linked { mut link, .. } = self.state else { return };
        // Without this word the broker waits for the session to come back.
        let goodbye = tokio::time::timeout(GOODBYE, link.to_broker.send(ToBroker::Goodbye));
        if goodbye.await.is_ok() && awaits_cleanup {
            let is_last = |it| matches!(it, FromBroker::Closed | FromBroker::NotLeader { .. });
            let closed = async { while !link.from_broker.recv().await.is_none_or(is_last) {} };
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
        }
    }
}

/// Waits until the broker takes a word.
async fn room(to_broker: &mpsc::Sender<ToBroker>) {
    if to_broker.reserve().await.is_err() {
        // It listens no longer; its last words come the other way.
        pending::<()>().await;
    }
}

/// Who looks for a leader, and of whose queues.
#[derive(Clone)]
struct Search {
    shared: Arc<Shared>,
    app: String,
    directory: watch::Receiver<Arc<Directory>>,
}

impl Search {
    /// Waits for a link. It may lead to a broker that soon says that it does not lead.
    async fn find(mut self, mut hint: Option<NodeId>, mut pause: Duration) -> Found {
        loop {
            // A change of the directory is worth an attempt at once.
            let _ = tokio::time::timeout(pause, changed(&mut self.directory)).await;
            if let Some(found) = self.look(hint.take()).await {
                return found;
            }
            pause = (pause * 2).clamp(PAUSES.0, PAUSES.1);
        }
    }

    async fn look(&mut self, hint: Option<NodeId>) -> Option<Found> {
        let place = self.directory.borrow_and_update().queues.get(&self.app).cloned()?;
        let me = self.shared.config.node;
        match (hint.or(place.leader), place.local) {
            (Some(node), _) if node != me => self.open(node).await,
            // Where nobody is known to lead, the broker here may know more.
            (_, Some(broker)) => Some(Found { link: broker.connect().await, node: me }),
            _ => None,
        }
    }

    async fn open(&self, node: NodeId) -> Option<Found> {
        let config = &self.shared.config;
        let opened = remote::open(config.mesh.as_ref()?, config.stream_kind, node, &self.app);
        let opened = tokio::select! {
            opened = opened => opened,
            () = self.clone().another_leads(node) => Err("another node is the leader".to_owned()),
        };
        match opened {
            Ok(link) => Some(Found { link, node }),
            Err(why) => {
                tracing::debug!(role = "queue", app = self.app, %node, why,
                    "cannot connect to the leader");
                None
            }
        }
    }

    /// Returns when a link to the given node is good for nothing more.
    async fn replaced(self, node: NodeId) {
        self.another_leads(node).await;
        tokio::time::sleep(LAST_WORDS).await;
    }

    /// Returns when another node begins to lead than the given one: long before the mesh
    /// notices that a node is dead.
    async fn another_leads(mut self, node: NodeId) {
        let leader = |directory: &Directory| directory.queues.get(&self.app)?.leader;
        // What it says as the link begins may be older than the link.
        let mut last = leader(&self.directory.borrow_and_update());
        loop {
            changed(&mut self.directory).await;
            let now = leader(&self.directory.borrow_and_update());
            if now != last && now.is_some_and(|leader| leader != node) {
                return;
            }
            last = now;
        }
    }
}

/// Waits for another value, or for ever where nobody gives any.
pub async fn changed<T>(watched: &mut watch::Receiver<T>) {
    if watched.changed().await.is_err() {
        pending::<()>().await;
    }
}
