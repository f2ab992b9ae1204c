//! Publishers and consumers work while the power fails again and again. They do what a
//! session does: hold on to what was not confirmed or settled, and tell it the next leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amq_protocol::protocol::basic::AMQPProperties;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rung_queue::link::{
    FromBroker, Held, Hello, JobId, Link, Message, Publish, Settlement, ToBroker,
};
use tokio::time::timeout;

use crate::client::{Client, consumption, written};
use crate::node::Node;

/// What clients have seen of a job.
#[derive(Clone, Copy, Debug, Default)]
struct Job {
    sent: u32,
    confirmed: bool,
    delivered_as_new: u32,
    delivered_again: u32,
    /// So often its end became durable.
    done: u32,
}

#[derive(Clone, Default)]
struct History(Arc<Mutex<BTreeMap<u64, Job>>>);

impl History {
    fn note(&self, job: u64, change: impl FnOnce(&mut Job)) {
        change(self.0.lock().unwrap().entry(job).or_default());
    }

    /// Whether the broker has kept its promises, once all is done.
    fn check(&self) -> Result<(), String> {
        for (number, job) in &*self.0.lock().unwrap() {
            let wrong = |what: &str| Err(format!("job {number} {what}: {job:?}"));
            if job.confirmed && job.done == 0 {
                return wrong("was confirmed and is not done");
            }
            if job.done > job.sent {
                return wrong("came back after its end was durable");
            }
            if job.delivered_as_new > job.sent {
                return wrong("was delivered twice without a word");
            }
        }
        Ok(())
    }
}

struct Publisher {
    next: u64,
    unconfirmed: BTreeSet<u64>,
    history: History,
}

impl Publisher {
    fn publish(&mut self, number: u64, repeated: bool) -> ToBroker {
        self.history.note(number, |job| job.sent += 1);
        let message = Message {
            exchange: String::new(),
            routing_key: "jobs".to_owned(),
            properties: written(&AMQPProperties::default()),
            body: Bytes::from(number.to_string()),
        };
        ToBroker::Publish(Publish { number, mandatory: false, repeated, message })
    }

    fn next(&mut self) -> ToBroker {
        self.next += 1;
        self.unconfirmed.insert(self.next);
        self.publish(self.next, false)
    }

    /// Publishes over one link, up to a number, until the link ends or all is confirmed.
    async fn work(mut self, mut link: Link, until: u64) -> Self {
        let mut words = vec![ToBroker::Hello(Hello { session: [9; 16], ..Hello::default() })];
        for number in self.unconfirmed.clone() {
            words.push(self.publish(number, true));
        }
        loop {
            for word in words.drain(..) {
                if link.to_broker.send(word).await.is_err() {
                    return self;
                }
            }
            if self.next < until && self.unconfirmed.len() < 50 {
                words.push(self.next());
                // So that a run is longer than a life.
                tokio::time::sleep(Duration::from_micros(300)).await;
                continue;
            }
            if self.unconfirmed.is_empty() {
                return self;
            }
            match link.from_broker.recv().await {
                Some(FromBroker::Confirmed { first, last, accepted: true }) => {
                    for number in first..=last {
                        self.unconfirmed.remove(&number);
                        self.history.note(number, |job| job.confirmed = true);
                    }
                }
                Some(_) => {}
                None => return self,
            }
        }
    }
}

struct Worker {
    session: u8,
    random: StdRng,
    /// What it holds, and which job that is.
    held: BTreeMap<JobId, u64>,
    /// Settlements that are not known to be durable.
    unsettled: BTreeMap<u64, JobId>,
    settlements: u64,
    history: History,
}

impl Worker {
    /// Works over one link until that ends.
    async fn work(mut self, mut link: Link) -> Self {
        let held = self.held.keys().map(|job| Held { job: *job, consumer: Some(1) }).collect();
        let hello = Hello { session: [self.session; 16], held, ..Hello::default() };
        let question = consumption("jobs", 1, 5);
        let mut words = vec![ToBroker::Hello(hello), ToBroker::Call { call: 1, question }];
        words.extend(self.unsettled.iter().map(|(number, job)| done(*number, *job)));
        loop {
            for word in words.drain(..) {
                if link.to_broker.send(word).await.is_err() {
                    return self;
                }
            }
            match timeout(Duration::from_millis(5), link.from_broker.recv()).await {
                Ok(Some(word)) => self.hear(word),
                Ok(None) => return self,
                Err(_) => {}
            }
            let settled: BTreeSet<JobId> = self.unsettled.values().copied().collect();
            let open: Vec<JobId> =
                self.held.keys().filter(|job| !settled.contains(job)).copied().collect();
            if !open.is_empty() && self.random.random_bool(0.8) {
                let job = open[self.random.random_range(0..open.len())];
                self.settlements += 1;
                self.unsettled.insert(self.settlements, job);
                words.push(done(self.settlements, job));
            }
        }
    }

    fn hear(&mut self, word: FromBroker) {
        match word {
            FromBroker::Delivery { delivery, .. } => {
                let number = std::str::from_utf8(&delivery.message.body).unwrap().parse().unwrap();
                self.history.note(number, |job| match delivery.redelivered {
                    true => job.delivered_again += 1,
                    false => job.delivered_as_new += 1,
                });
                self.held.insert(delivery.job, number);
            }
            FromBroker::Settled { number } => {
                let rest = self.unsettled.split_off(&(number + 1));
                for job in std::mem::replace(&mut self.unsettled, rest).into_values() {
                    let number = self.held.remove(&job).expect("it was held");
                    self.history.note(number, |job| job.done += 1);
                }
            }
            _ => {}
        }
    }
}

fn done(number: u64, job: JobId) -> ToBroker {
    ToBroker::Settle { number, jobs: vec![job], how: Settlement::Done }
}

/// Works through some lives of a node, and says whether the broker has kept its promises.
async fn run(mut node: Node, seed: u64, losses: u64) -> Result<(), String> {
    const JOBS: u64 = 300;
    let mut random = StdRng::seed_from_u64(seed);
    let history = History::default();
    Client::connect(node.broker(), 100).await.queue("jobs", &[]).await;
    let mut publisher =
        Publisher { next: 0, unconfirmed: BTreeSet::new(), history: history.clone() };
    let mut workers: Vec<Worker> = (1..=2)
        .map(|session| Worker {
            session,
            random: StdRng::seed_from_u64(seed ^ u64::from(session)),
            held: BTreeMap::new(),
            unsettled: BTreeMap::new(),
            settlements: 0,
            history: history.clone(),
        })
        .collect();
    for life in 0..=losses {
        let link = node.broker().connect().await;
        let publishing = tokio::spawn(publisher.work(link, JOBS * (life + 1)));
        let mut working = Vec::new();
        for worker in workers.drain(..) {
            working.push(tokio::spawn(worker.work(node.broker().connect().await)));
        }
        if life == losses {
            publishing.await.unwrap();
            let all_done = async {
                while history.check().is_err() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            // What is not done by then is said below.
            let _ = timeout(Duration::from_secs(5), all_done).await;
            return history.check();
        }
        tokio::time::sleep(Duration::from_millis(random.random_range(20..1_500))).await;
        node.lose_power().await;
        publisher = publishing.await.unwrap();
        for worker in working {
            workers.push(worker.await.unwrap());
        }
    }
    unreachable!("the last life returns")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_confirmed_job_is_done_however_often_the_power_fails() {
    for seed in 0..2 {
        if let Err(wrong) = run(Node::start().await, seed, 6).await {
            panic!("seed {seed}: {wrong}");
        }
    }
}

/// The checker is checked: a store that answers before it has synced loses what it confirmed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_answers_too_early_is_caught() {
    for seed in 0..10 {
        if run(Node::start_hasty().await, seed, 3).await.is_err() {
            return;
        }
    }
    panic!("nobody noticed");
}
