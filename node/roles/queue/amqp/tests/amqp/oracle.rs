//! Runs generated sessions against Rung and RabbitMQ, and compares what clients observe.
//!
//! Responses must be equal at once. Deliveries, returns, confirms and queue lengths are
//! asynchronous, so they must become equal before the next step. `RUNG_ORACLE_SCALE` multiplies
//! the number of sessions, and `RUNG_ORACLE_SEED` selects a single one.

mod generator;
mod rabbitmq;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use amq_protocol::protocol::{AMQPClass, basic};
use amq_protocol::types::{AMQPValue, FieldTable};
use rand::RngExt;

use crate::blocking::{Client, Content, Received, Request, Response};
use crate::cluster::Cluster;
use crate::requests::{declare_passive, delete, fence};
use generator::{ChannelState, Generator};
use rabbitmq::RabbitMq;

const SESSIONS: u64 = 25;
const STEPS: usize = 60;
/// Two connections with two channels each.
const SLOTS: usize = 4;
/// An additional channel of each connection, for inspecting queues.
const OBSERVER: u16 = 3;
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(5);

#[test]
fn generated_sessions_behave_as_on_rabbitmq() {
    let variable = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().expect("a number"));
    let seeds = match variable("RUNG_ORACLE_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..SESSIONS * variable("RUNG_ORACLE_SCALE").unwrap_or(1),
    };
    let rabbitmq = RabbitMq::start();
    let cluster = Cluster::single();
    let addresses = [rabbitmq.address, cluster.nodes[0].server().address()];
    crate::extensions::check_direct_reply_to(rabbitmq.address);
    let mut counts = Counts::default();
    let mut findings = Vec::new();
    for seed in seeds {
        let mut session = Session::new(seed, addresses);
        if let Err(difference) = session.run(&mut counts) {
            findings.push(format!("seed {seed}:\n{}\n{difference}", session.history.join("\n")));
        }
        session.clean_up();
        if findings.len() == 5 {
            break;
        }
    }
    println!("{counts:?}");
    assert!(findings.is_empty(), "{}", findings.join("\n\n"));
    assert!(counts.messages_compared > counts.steps / 10, "few messages arrived: {counts:?}");
}

#[derive(Debug, Default)]
struct Counts {
    sessions: u64,
    steps: u64,
    requests: u64,
    messages_compared: u64,
    /// By reply code. Both servers reported each of them.
    channel_errors: BTreeMap<u16, u64>,
}

/// The connections to one server.
struct Side {
    address: SocketAddr,
    clients: [Client; 2],
}

/// What clients have seen of a server, apart from responses.
#[derive(PartialEq, Debug)]
struct Observation {
    queues: Vec<Response>,
    channels: Vec<Received>,
}

impl Side {
    fn channel(&mut self, slot: usize) -> (&mut Client, u16) {
        (&mut self.clients[slot / 2], slot as u16 % 2 + 1)
    }

    fn observe(&mut self, queues: &[String]) -> Observation {
        let [first, second] = &mut self.clients;
        let queues = queues.iter().map(|name| first.run(OBSERVER, [declare_passive(name)]));
        let queues = queues.collect();
        second.run(OBSERVER, [fence()]).unwrap();
        let channels = (0..SLOTS).map(|slot| {
            let (client, channel) = self.channel(slot);
            let mut received = client.received(channel).clone();
            received.deliveries.iter_mut().for_each(|(_, content)| normalize(content));
            received.returns.iter_mut().for_each(|(_, content)| normalize(content));
            received
        });
        Observation { queues, channels: channels.collect() }
    }
}

struct Session {
    generator: Generator,
    /// RabbitMQ and Rung.
    sides: [Side; 2],
    channels: [ChannelState; SLOTS],
    history: Vec<String>,
}

impl Session {
    fn new(seed: u64, addresses: [SocketAddr; 2]) -> Self {
        let side = |address| Side {
            address,
            clients: [(); 2].map(|()| Client::connect(address, OBSERVER)),
        };
        let (generator, sides) = (Generator::new(seed), addresses.map(side));
        Self { generator, sides, channels: Default::default(), history: Vec::new() }
    }

    fn run(&mut self, counts: &mut Counts) -> Result<(), String> {
        counts.sessions += 1;
        let setup = self.generator.setup(0);
        self.execute(0, &setup, counts)?;
        for _ in 0..STEPS {
            counts.steps += 1;
            let slot = self.generator.random.random_range(0..SLOTS);
            match self.generator.random.random_range(0..100) {
                0..3 => self.reopen_channel(slot),
                3 => {
                    // The order in which a connection's channels close is not defined.
                    self.reopen_channel(slot ^ 1);
                    self.converge(counts)?;
                    self.reconnect(slot);
                }
                _ => {
                    let requests = self.generator.step(slot, &mut self.channels[slot]);
                    self.execute(slot, &requests, counts)?;
                }
            }
            self.converge(counts)?;
        }
        Ok(())
    }

    fn reopen_channel(&mut self, slot: usize) {
        self.history.push(format!("{slot}: close the channel"));
        self.channels[slot] = ChannelState::default();
        for side in &mut self.sides {
            let (client, channel) = side.channel(slot);
            client.reopen_channel(channel);
        }
    }

    fn reconnect(&mut self, slot: usize) {
        self.history.push(format!("{slot}: close the connection"));
        self.channels[slot] = ChannelState::default();
        for side in &mut self.sides {
            let client = Client::connect(side.address, OBSERVER);
            std::mem::replace(&mut side.clients[slot / 2], client).close();
        }
    }

    /// Sends requests to both servers, and compares the response to each call.
    fn execute(&mut self, slot: usize, all: &[Request], counts: &mut Counts) -> Result<(), String> {
        for requests in all.split_inclusive(|request| matches!(request, Request::Call(_))) {
            counts.requests += requests.len() as u64;
            self.history.extend(requests.iter().map(|request| format!("{slot}: {request:?}")));
            let [expected, actual] = self.sides.each_mut().map(|side| {
                let (client, channel) = side.channel(slot);
                let mut response = client.run(channel, requests.iter().cloned());
                response.iter_mut().flat_map(|(_, content)| content).for_each(normalize);
                response
            });
            if expected != actual {
                return Err(format!("RabbitMQ: {expected:?}\nRung:     {actual:?}"));
            }
            match actual {
                Ok((AMQPClass::Basic(basic::AMQPMethod::GetOk(ok)), _)) => {
                    counts.messages_compared += 1;
                    let needs_ack = |request: &Request| matches!(request, Request::Call(AMQPClass::Basic(basic::AMQPMethod::Get(get))) if !get.no_ack);
                    let tag = requests.iter().any(needs_ack).then_some(ok.delivery_tag);
                    self.channels[slot].unsettled.extend(tag);
                }
                Ok(_) => {}
                Err(code) => {
                    *counts.channel_errors.entry(code).or_default() += 1;
                    self.history.push(format!("{slot}: closed with {code}"));
                    self.channels[slot] = ChannelState::default();
                    break;
                }
            }
        }
        Ok(())
    }

    /// Waits until both servers have confirmed all messages and show the same state.
    fn converge(&mut self, counts: &mut Counts) -> Result<(), String> {
        let queues = self.generator.queue_names();
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        let agreed = loop {
            let [expected, actual] = self.sides.each_mut().map(|side| side.observe(&queues));
            let mut confirms = actual.channels.iter().flat_map(|it| &it.confirms).flatten();
            if expected == actual && confirms.all(Option::is_some) {
                break actual;
            }
            if Instant::now() > deadline {
                return Err(format!("RabbitMQ: {expected:?}\nRung:     {actual:?}"));
            }
            std::thread::sleep(Duration::from_millis(1));
        };
        for (slot, received) in agreed.channels.iter().enumerate() {
            counts.messages_compared += (received.deliveries.len() + received.returns.len()) as u64;
            let deliveries = received.deliveries.iter().map(|(deliver, _)| deliver);
            let unsettled = deliveries.filter(|it| generator::needs_ack(it.consumer_tag.as_str()));
            self.channels[slot].unsettled.extend(unsettled.map(|it| it.delivery_tag));
            for side in &mut self.sides {
                let (client, channel) = side.channel(slot);
                client.received(channel).deliveries.clear();
                client.received(channel).returns.clear();
            }
        }
        Ok(())
    }

    fn clean_up(self) {
        for Side { clients: [mut first, second], .. } in self.sides {
            second.close();
            let names = self.generator.queue_names();
            first.run(OBSERVER, names.iter().map(|name| delete(name, false, false))).unwrap();
            first.close();
        }
    }
}

/// Removes timestamps, and the headers that only quorum queues or later RabbitMQ versions add.
fn normalize(content: &mut Content) {
    let mut headers = content.properties.headers().clone().unwrap_or_default().inner().clone();
    headers.retain(|name, _| {
        name.as_str() != "x-delivery-count" && !name.as_str().starts_with("x-last-death-")
    });
    if let Some(AMQPValue::FieldArray(deaths)) = headers.get_mut("x-death") {
        let without_time = |death: &AMQPValue| {
            let AMQPValue::FieldTable(death) = death else { panic!("x-death contains {death:?}") };
            let mut death = death.inner().clone();
            assert!(matches!(death.remove("time"), Some(AMQPValue::Timestamp(_))));
            AMQPValue::FieldTable(death.into())
        };
        *deaths = deaths.as_slice().iter().map(without_time).collect::<Vec<_>>().into();
    }
    content.properties = content.properties.clone().with_headers(FieldTable::from(headers));
}
