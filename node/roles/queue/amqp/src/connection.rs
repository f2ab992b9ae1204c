//! A client's connection: its frames go to the session, the session's words to the
//! broker.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rung_queue::link::FromBroker;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::leader::{Event, Way, changed};
use crate::login::{self, Entry};
use crate::server::{Memory, Shared};
use crate::session::{Flow, Session};
use crate::statistics::{add, count};
use crate::wire::{self, CONNECTION_FORCED, Output, Refusal, Socket, take_frame};

/// Output over that holds up what the broker says.
const FULL: usize = 256 * 1024;
/// What the broker says is passed on in batches of that size.
const BATCH: usize = 256;
/// After this many messages, a connection lets the broker on its thread start a write. Parsing,
/// executing and replicating a client's pipeline then overlap.
const PUBLISHES_PER_TURN: u64 = 100;
/// Publishers are told that there is no leader after that time; a failover is shorter.
const SAY_LEADERLESS: Duration = Duration::from_secs(5);
/// A broker that does not lead says so within that time.
const BELIEVED: Duration = Duration::from_secs(1);
/// Between two looks at something that nobody tells of.
const LOOK: Duration = Duration::from_millis(100);
/// Where nothing else is to be looked at.
const REST: Duration = Duration::from_secs(30);
/// A client that is told of its end is waited for so long.
const PART: Duration = Duration::from_secs(3);

/// Serves a client from its first byte to its last.
pub async fn serve(shared: Arc<Shared>, stream: TcpStream) {
    let mut socket = Socket::new(stream);
    // In a box, so that a connection that was let in is small.
    let login = Box::pin(login::log_in(&shared, &mut socket));
    let Ok(Some(entry)) = timeout(shared.config.limits.login, login).await else {
        return;
    };
    let place = shared.config.directory.borrow().queues.get(&entry.app).cloned();
    let Some(broker) = place.and_then(|place| place.local) else {
        return serve_session(shared, socket, entry).await;
    };
    let Socket { stream, input } = socket;
    let session = |stream| serve_session(shared, Socket { stream, input }, entry);
    if let Err(error) = rung_net::serve_on(broker.runtime(), stream, session).await {
        tracing::debug!(role = "queue", %error, "a session was aborted");
    }
}

async fn serve_session(shared: Arc<Shared>, socket: Socket, entry: Entry) {
    let Entry { session, app, heartbeat, frame_max, place } = entry;
    let now = Instant::now();
    let connection = Connection {
        on_hold: session.on_hold(),
        shutdown: shared.shutdown.subscribe(),
        memory: Memory::new(shared.clone()),
        broker: Broker {
            way: Way::new(shared.clone(), &app),
            session,
            app,
            leaderless_since: Some(now),
            linked_at: None,
            has_had_link: false,
            shared,
        },
        socket,
        heartbeat,
        frame_max,
        heard_at: now,
        sent_at: now,
        stuck_since: None,
        published: 0,
        is_deferred: false,
    };
    connection.run().await;
    drop(place);
}

/// The session and its way to the broker, with or without a client.
struct Broker {
    session: Session,
    way: Way,
    shared: Arc<Shared>,
    app: String,
    leaderless_since: Option<Instant>,
    linked_at: Option<Instant>,
    has_had_link: bool,
}

impl Broker {
    async fn next(&mut self) -> Event {
        let hears = self.session.output.len() < FULL;
        self.way.next(self.session.has_next(), hears).await
    }

    /// Takes an event, and what has come behind it.
    fn take(&mut self, event: Event) -> Result<(), Refusal> {
        let now = Instant::now();
        self.take_one(event, now)?;
        let mut count = 1;
        while count < BATCH
            && self.session.output.len() < FULL
            && let Some(event) = self.way.next_now()
        {
            self.take_one(event, now)?;
            count += 1;
        }
        Ok(())
    }

    fn take_one(&mut self, event: Event, now: Instant) -> Result<(), Refusal> {
        match event {
            Event::Linked => {
                self.linked_at = Some(now);
                self.session.link(now.into_std());
                if std::mem::replace(&mut self.has_had_link, true) {
                    count(&self.shared.counters.relinked);
                }
            }
            Event::Said(said) => {
                // Only one that leads says anything.
                self.is_led();
                if matches!(said, FromBroker::Delivery { .. }) {
                    count(&self.shared.counters.delivered);
                }
                self.session.heard(said, now.into_std())?;
            }
            Event::Lost => {
                self.linked_at = None;
                self.leaderless_since.get_or_insert(now);
            }
            Event::Listens => {}
        }
        Ok(())
    }

    fn is_led(&mut self) {
        if self.leaderless_since.take().is_some() {
            self.session.block(None);
        }
    }

    /// Does what is due, and says when to look again.
    fn check(&mut self, now: Instant) -> Result<Instant, Refusal> {
        self.session.retry(now.into_std());
        self.way.tell(&mut self.session);
        if self.linked_at.is_some_and(|linked| now >= linked + BELIEVED) {
            self.is_led();
        }
        let retry = self.session.next_retry().map(Instant::from_std);
        let Some(since) = self.leaderless_since else {
            return Ok(retry.unwrap_or(now + REST));
        };
        let limit = self.shared.config.limits.leader_wait;
        let without = now.saturating_duration_since(since);
        if without >= limit {
            let why = format!("the queues of {} have had no leader for {limit:?}", self.app);
            return Err(Refusal::new(CONNECTION_FORCED, why));
        }
        if without >= SAY_LEADERLESS && !self.session.is_blocked() {
            let why = format!("the queues of {} have no leader; publishing is blocked", self.app);
            self.session.block(Some(why));
        }
        Ok(retry.unwrap_or(now + LOOK).min(now + LOOK))
    }

    /// Sees to it that what the client said reaches a quorum, though it may have gone.
    /// Says whether it did.
    async fn see_through(&mut self) -> bool {
        self.session.leave();
        let until = Instant::now() + self.shared.config.limits.leader_wait;
        loop {
            let now = Instant::now();
            let Some(wake) = self.check(now).ok().filter(|_| now < until) else {
                return false;
            };
            // Nobody is there to read it.
            self.session.output = Output::default();
            if self.session.is_settled() {
                return true;
            }
            let event = tokio::select! {
                event = self.next() => event,
                () = sleep_until(wake.min(until)) => continue,
            };
            // Nobody is there to be told of a refusal.
            let _ = self.take(event);
        }
    }
}

struct Connection {
    broker: Broker,
    socket: Socket,
    /// Within which either side gives a sign of life.
    heartbeat: Option<Duration>,
    frame_max: usize,
    on_hold: Option<watch::Receiver<bool>>,
    shutdown: watch::Receiver<bool>,
    memory: Memory,
    heard_at: Instant,
    sent_at: Instant,
    /// The client takes nothing since then.
    stuck_since: Option<Instant>,
    /// Messages since the last yield.
    published: u64,
    /// Whether the next frame is a message that waits until publishing is unblocked.
    is_deferred: bool,
}

/// Why a connection ends.
enum End {
    /// The client has asked for it.
    Closed,
    /// The client is told why.
    Refused(Refusal),
    /// The client has gone.
    Gone(io::Error),
}

impl From<Refusal> for End {
    fn from(refusal: Refusal) -> Self {
        End::Refused(refusal)
    }
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        End::Gone(error)
    }
}

impl Connection {
    async fn run(mut self) {
        if let Some(on_hold) = &mut self.on_hold {
            let is_on_hold = *on_hold.borrow_and_update();
            self.broker.session.hold(is_on_hold);
        }
        let end = loop {
            if let Err(end) = self.step().await {
                break end;
            }
        };
        self.end(end).await;
    }

    async fn step(&mut self) -> Result<(), End> {
        self.take_frames()?;
        self.memory.set(self.broker.session.unconfirmed_bytes());
        let now = Instant::now();
        let wake = self.broker.check(now)?.min(self.check(now)?);
        if self.published >= PUBLISHES_PER_TURN {
            self.published = 0;
            tokio::task::yield_now().await;
        }
        let reads = self.may_read();
        let writes = !self.broker.session.output.is_empty();
        tokio::select! {
            event = self.broker.next() => self.broker.take(event)?,
            read = self.socket.wait(reads, writes) => {
                if read? {
                    self.heard_at = Instant::now();
                }
            }
            () = is_on_hold(&mut self.on_hold) => {
                let is_on_hold = self.on_hold.as_ref().is_some_and(|hold| *hold.borrow());
                self.broker.session.hold(is_on_hold);
            }
            _ = self.shutdown.wait_for(|ends| *ends) => {
                let why = "this node is shutting down; reconnect";
                return Err(Refusal::new(CONNECTION_FORCED, why).into());
            }
            () = sleep_until(wake) => {}
        }
        Ok(())
    }

    fn may_read(&self) -> bool {
        !self.is_deferred && self.broker.session.may_read() && self.memory.is_free()
    }

    /// A closed connection is read to its end, so that it does not count toward the limit forever.
    fn defer_publish(&mut self) -> bool {
        self.is_deferred = self.socket.has_publish_next()
            && self.broker.session.defer_publish()
            && !self.socket.is_closed();
        self.is_deferred
    }

    /// Takes in what the client has sent, as far as there is room for it.
    fn take_frames(&mut self) -> Result<(), End> {
        let mut published = 0;
        while !self.defer_publish()
            && self.may_read()
            && let Some(frame) = take_frame(&mut self.socket.input, self.frame_max)?
        {
            published += u64::from(frame.is_publish());
            if self.broker.session.frame(frame)? == Flow::Closes {
                return Err(End::Closed);
            }
        }
        add(&self.broker.shared.counters.published, published);
        self.published += published;
        Ok(())
    }

    /// Sends what waits, looks after signs of life, and says when to look again.
    fn check(&mut self, now: Instant) -> Result<Instant, End> {
        if !self.may_read() {
            // Its signs of life are not read.
            self.heard_at = now;
        }
        let mut wake = now + if self.memory.is_free() && !self.is_deferred { REST } else { LOOK };
        let output = &mut self.broker.session.output;
        if let Some(heartbeat) = self.heartbeat {
            if now >= self.heard_at + 2 * heartbeat {
                let why = format!("the client sent no heartbeat for {:?}", 2 * heartbeat);
                return Err(io::Error::new(io::ErrorKind::TimedOut, why).into());
            }
            if output.is_empty() && now >= self.sent_at + heartbeat / 2 {
                output.heartbeat();
            }
            let next = self.sent_at + heartbeat / 2;
            wake = wake.min(self.heard_at + 2 * heartbeat).min(next.max(now + LOOK));
        }
        if output.is_empty() {
            self.stuck_since = None;
        } else if self.socket.send(output)? {
            (self.sent_at, self.stuck_since) = (now, None);
        }
        if !output.is_empty() {
            let slow_client = self.broker.shared.config.limits.slow_client;
            let until = *self.stuck_since.get_or_insert(now) + slow_client;
            if now >= until {
                let why = format!("the client read no data for {slow_client:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, why).into());
            }
            wake = wake.min(until);
        }
        Ok(wake)
    }

    async fn end(self, end: End) {
        let Connection { mut broker, mut socket, heartbeat, .. } = self;
        let mut output = std::mem::take(&mut broker.session.output);
        match end {
            End::Closed => {
                // It may go on without its messages, which it believes to be safe then.
                let is_safe = tokio::select! {
                    is_safe = broker.see_through() => is_safe,
                    () = wire::keep_alive(&socket, heartbeat) => broker.see_through().await,
                };
                broker.way.take_leave(broker.session.may_own_queues()).await;
                if is_safe {
                    wire::close_ok(&mut output);
                    let _ = timeout(PART, socket.flush(&mut output)).await;
                }
                return;
            }
            End::Refused(refusal) => {
                tracing::debug!(
                    role = "queue",
                    app = broker.app,
                    refusal.text,
                    "closing a client connection with an error"
                );
                output.close_connection(&refusal);
                let part = timeout(PART, wire::part(&mut socket, &mut output));
                let _ = tokio::join!(part, broker.see_through());
            }
            End::Gone(error) => {
                tracing::debug!(role = "queue", app = broker.app, %error, "a client disconnected");
                drop(socket);
                broker.see_through().await;
            }
        }
        broker.way.take_leave(false).await;
    }
}

async fn is_on_hold(on_hold: &mut Option<watch::Receiver<bool>>) {
    match on_hold {
        Some(on_hold) => changed(on_hold).await,
        None => std::future::pending().await,
    }
}
