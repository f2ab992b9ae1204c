//! What people do with queues: a session with the broker that leads, for one task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rung_amqp::Server;
use rung_api::JobsReplayed;
use rung_proto::{Code, Failure};
use rung_queue::last_death;
use rung_queue::link::{
    Answer, Delivery, FromBroker, Hello, JobId, Link, Message, Publish, Question, Settlement,
    ToBroker,
};
use rung_queue::properties::without_header;
use tokio::time::{Instant, sleep, timeout_at};

/// A leader is found within that time, and each of its answers is there.
const PATIENCE: Duration = Duration::from_secs(8);
const AGAIN: Duration = Duration::from_millis(50);
/// Dead letters that are on their way at a time.
const TOGETHER: u64 = 100;

/// See the [module](self).
pub struct Session {
    link: Link,
    calls: u32,
    /// Messages that were published, and settlements.
    published: u64,
    settled: u64,
}

fn lost(app: &str, why: &str) -> Failure {
    Failure::new(Code::NoQuorum, format!("the queues of {app} have no leader"))
        .because(why)
        .next("a majority of their replicas must be up: `ctl doctor`")
}

/// The leader has gone in the middle of something.
fn unknown() -> Failure {
    Failure::new(Code::OutcomeUnknown, "the leader of the queues changed; the outcome is unknown")
        .next("check the queue, then try again")
}

impl Session {
    /// Asks the broker that leads an app's queues one thing. The session lives on for more.
    ///
    /// # Errors
    /// When there is no leader, or it refuses.
    pub async fn open(
        server: &Server,
        app: &str,
        question: Question,
    ) -> Result<(Self, Answer), Failure> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let why = match server.link(app).await {
                Ok(link) => {
                    let mut session = Self { link, calls: 0, published: 0, settled: 0 };
                    let hello = Hello { session: rand::random(), ..Hello::default() };
                    session.say(ToBroker::Hello(hello)).await?;
                    match session.try_ask(question.clone()).await? {
                        Some(answer) => return Ok((session, answer)),
                        None => "another node became the leader".to_owned(),
                    }
                }
                Err(why) => why,
            };
            if Instant::now() > deadline {
                return Err(lost(app, &why));
            }
            sleep(AGAIN).await;
        }
    }

    async fn say(&self, word: ToBroker) -> Result<(), Failure> {
        let said = timeout_at(Instant::now() + PATIENCE, self.link.to_broker.send(word)).await;
        // A link that has ended says so when it is listened to.
        said.map(drop).map_err(|_| unknown())
    }

    /// The next word; nothing once the link has ended.
    async fn hear(&mut self) -> Result<Option<FromBroker>, Failure> {
        let heard = timeout_at(Instant::now() + PATIENCE, self.link.from_broker.recv()).await;
        match heard.map_err(|_| unknown())? {
            Some(FromBroker::NotLeader { .. }) | None => Ok(None),
            Some(word) => Ok(Some(word)),
        }
    }

    /// Nothing if the node did not lead.
    async fn try_ask(&mut self, question: Question) -> Result<Option<Answer>, Failure> {
        self.calls += 1;
        self.say(ToBroker::Call { call: self.calls, question }).await?;
        while let Some(word) = self.hear().await? {
            if let FromBroker::Answer { answer, .. } = word {
                let refused = |error| Failure::new(Code::Precondition, format!("{error}"));
                return answer.map(Some).map_err(refused);
            }
        }
        Ok(None)
    }

    /// Sends dead letters back to the queues in which they died, at most so many. Each
    /// leaves this queue only when it is durable in the other.
    ///
    /// # Errors
    /// When the leader changes: what went back by then is there, and no job is lost.
    pub async fn replay(&mut self, queue: &str, most: u64) -> Result<JobsReplayed, Failure> {
        let mut done = JobsReplayed::default();
        while done.replayed + done.kept < most {
            let wanted = TOGETHER.min(most - done.replayed - done.kept);
            let taken = self.take(queue, wanted).await?;
            if taken.is_empty() {
                break;
            }
            let mut sent = BTreeMap::new();
            for delivery in taken {
                match last_death(&delivery.message) {
                    Some(death) => {
                        let number = self.publish(delivery.message, death.queue).await?;
                        sent.insert(number, delivery.job);
                    }
                    // It stays in hand, and goes back when this session ends.
                    None => done.kept += 1,
                }
            }
            done.replayed += sent.len() as u64;
            self.wait_for_confirms(sent.keys().copied().collect()).await?;
            self.finish(sent.into_values().collect()).await?;
        }
        Ok(done)
    }

    /// Requeues the jobs that the session still holds, so that the next command sees them. If the
    /// link is broken, the broker does so after a timeout.
    pub async fn close(mut self) {
        if self.say(ToBroker::Goodbye).await.is_ok() {
            while !matches!(self.hear().await, Ok(Some(FromBroker::Closed) | None) | Err(_)) {}
        }
    }

    /// Takes so many jobs, if they are there.
    async fn take(&mut self, queue: &str, count: u64) -> Result<Vec<Delivery>, Failure> {
        let mut taken = Vec::new();
        for _ in 0..count {
            let question = Question::Get { queue: queue.to_owned(), no_ack: false };
            match self.try_ask(question).await?.ok_or_else(unknown)? {
                Answer::Job { delivery: Some(delivery), .. } => taken.push(delivery),
                _ => break,
            }
        }
        Ok(taken)
    }

    async fn publish(&mut self, message: Message, queue: String) -> Result<u64, Failure> {
        self.published += 1;
        // The queues named in `CC` received their copies when the job was first published.
        let properties = without_header(&message.properties, "CC");
        let message =
            Message { exchange: String::new(), routing_key: queue, properties, ..message };
        let publish = Publish { number: self.published, mandatory: true, repeated: false, message };
        self.say(ToBroker::Publish(publish)).await?;
        Ok(self.published)
    }

    async fn wait_for_confirms(&mut self, mut missing: BTreeSet<u64>) -> Result<(), Failure> {
        let refused = |why: &str| {
            Failure::new(Code::Precondition, "cannot requeue a dead letter").because(why)
        };
        while !missing.is_empty() {
            match self.hear().await?.ok_or_else(unknown)? {
                FromBroker::Confirmed { first, last, accepted: true } => {
                    missing.retain(|number| !(first..=last).contains(number));
                }
                FromBroker::Confirmed { .. } => return Err(refused("the queue is full")),
                FromBroker::Returned { .. } => return Err(refused("its queue no longer exists")),
                FromBroker::Refused { refusal, .. } => return Err(refused(&refusal.text)),
                _ => {}
            }
        }
        Ok(())
    }

    async fn finish(&mut self, jobs: Vec<JobId>) -> Result<(), Failure> {
        if jobs.is_empty() {
            return Ok(());
        }
        self.settled += 1;
        let wanted = self.settled;
        self.say(ToBroker::Settle { number: wanted, jobs, how: Settlement::Done }).await?;
        loop {
            match self.hear().await?.ok_or_else(unknown)? {
                FromBroker::Settled { number } if number >= wanted => return Ok(()),
                _ => {}
            }
        }
    }
}
