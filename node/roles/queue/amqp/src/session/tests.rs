//! Sessions without sockets: frames and words in, frames and words out.

use amq_protocol::frame::{AMQPFrame, parse_frame};
use amq_protocol::protocol::queue;
use bytes::Bytes;
use proptest::prelude::*;
use rung_queue::link::{Answer, Delivery, FromBroker, JobId, Message, Publish, Refusal as Refused};

use super::*;
use crate::wire::Header;

fn session() -> Session {
    let agreed = Agreed { channel_max: 10, frame_max: 4096, heartbeat: 0 };
    let capabilities = Capabilities {
        consumer_cancel_notify: true,
        connection_blocked: true,
        ..Default::default()
    };
    let setup = Setup {
        id: [7; 16],
        app: "app".into(),
        instance: None,
        capabilities,
        agreed,
        max_message: 1000,
    };
    let mut session = Session::new(setup, None);
    session.link(Instant::now());
    method(&mut session, AMQPClass::Channel(channels::AMQPMethod::Open(channels::Open {})));
    session.output = Output::default();
    session
}

#[track_caller]
fn method(session: &mut Session, method: AMQPClass) {
    assert_eq!(session.frame(Frame::Method(1, method)), Ok(Flow::Goes));
}

fn basic_method(session: &mut Session, basic: basic::AMQPMethod) {
    method(session, AMQPClass::Basic(basic));
}

fn publish(session: &mut Session, body: &[u8]) {
    let publish = basic::Publish { routing_key: "jobs".into(), ..Default::default() };
    basic_method(session, basic::AMQPMethod::Publish(publish));
    let header = Header { size: body.len(), properties: Bytes::from_static(&[0, 0]) };
    session.frame(Frame::Header(1, header)).unwrap();
    session.frame(Frame::Body(1, Bytes::copy_from_slice(body))).unwrap();
}

fn confirm_select(session: &mut Session) {
    let select = amq_protocol::protocol::confirm::Select { nowait: true };
    method(
        session,
        AMQPClass::Confirm(amq_protocol::protocol::confirm::AMQPMethod::Select(select)),
    );
}

fn consume(session: &mut Session, queue: &str) {
    let consume =
        basic::Consume { queue: queue.into(), consumer_tag: "c".into(), ..Default::default() };
    basic_method(session, basic::AMQPMethod::Consume(consume));
}

/// What the broker hears.
fn words(session: &mut Session) -> Vec<ToBroker> {
    std::iter::from_fn(|| session.next()).collect()
}

/// What the client reads.
fn frames(session: &mut Session) -> Vec<AMQPFrame> {
    let output = std::mem::take(&mut session.output);
    let (mut bytes, mut frames) = (output.waiting(), Vec::new());
    while !bytes.is_empty() {
        let (rest, frame) = parse_frame(bytes).unwrap();
        frames.push(frame);
        bytes = rest;
    }
    frames
}

fn say(session: &mut Session, said: FromBroker) {
    session.heard(said, Instant::now()).unwrap();
}

/// Answers every question with success.
fn answer_all(session: &mut Session) -> Vec<ToBroker> {
    let words = words(session);
    for word in &words {
        if let ToBroker::Call { call, .. } = word {
            say(session, FromBroker::Answer { call: *call, answer: Ok(Answer::Done) });
        }
    }
    words
}

fn job(place: i64) -> JobId {
    JobId { epoch: 0, place }
}

fn deliver(session: &mut Session, job: JobId) {
    let message = Message { properties: Bytes::from_static(&[0, 0]), ..Message::default() };
    let delivery = Delivery { job, redelivered: false, message };
    say(session, FromBroker::Delivery { consumer: 1, delivery });
}

#[test]
fn a_new_leader_hears_who_holds_what_then_what_died_then_what_has_no_answer() {
    let mut session = session();
    let declare = queue::Declare { queue: "mine".into(), exclusive: true, ..Default::default() };
    method(&mut session, AMQPClass::Queue(queue::AMQPMethod::Declare(declare)));
    consume(&mut session, "mine");
    answer_all(&mut session);
    (1..=3).for_each(|place| deliver(&mut session, job(place)));
    deliver(&mut session, JobId { epoch: 5, place: 4 });
    let ack = basic::Ack { delivery_tag: 2, multiple: false };
    basic_method(&mut session, basic::AMQPMethod::Ack(ack));
    publish(&mut session, b"said");
    words(&mut session);
    publish(&mut session, b"not said");

    session.link(Instant::now());
    let mut words = words(&mut session).into_iter();
    let Some(ToBroker::Hello(hello)) = words.next() else { panic!() };
    let held: Vec<JobId> = hello.held.iter().map(|held| held.job).collect();
    assert_eq!(held, [job(1), job(3), JobId { epoch: 5, place: 4 }, job(2)]);
    let question = |word| match word {
        Some(ToBroker::Call { question, .. }) => question,
        word => panic!("{word:?}"),
    };
    assert!(matches!(question(words.next()), Question::DeclareQueue { exclusive: true, .. }));
    assert!(matches!(question(words.next()), Question::Consume { consumer: 1, .. }));
    let settled = words.next();
    assert!(matches!(&settled, Some(ToBroker::Settle { jobs, .. }) if *jobs == [job(2)]));
    for (body, is_repeated) in [(&b"said"[..], true), (b"not said", false)] {
        let Some(ToBroker::Publish(Publish { repeated, message, .. })) = words.next() else {
            panic!()
        };
        assert_eq!((&message.body[..], repeated), (body, is_repeated));
    }
    assert_eq!(words.next(), None);
}

#[test]
fn what_is_missing_after_a_failover_is_asked_for_again_for_a_while() {
    let mut session = session();
    consume(&mut session, "anothers");
    answer_all(&mut session);
    frames(&mut session);
    let now = Instant::now();
    session.link(now);
    let missing = Refused { code: 404, text: "no queue".into() };
    let refuse = |session: &mut Session, now| {
        let Some(ToBroker::Call { call, .. }) = words(session).pop() else { panic!() };
        let answer = Err(missing.clone());
        session.heard(FromBroker::Answer { call, answer }, now).unwrap();
    };
    refuse(&mut session, now);
    let again = session.next_retry().unwrap();
    session.retry(again);
    refuse(&mut session, again);
    assert_eq!(frames(&mut session), []);
    session.retry(session.next_retry().unwrap());
    refuse(&mut session, now + RESTORE);
    let cancel = basic::Cancel { consumer_tag: "c".into(), nowait: true };
    let cancel = AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel));
    assert_eq!(frames(&mut session), [AMQPFrame::Method(1, cancel)]);
    assert_eq!(session.next_retry(), None);
}

#[test]
fn only_publishers_are_told_that_publishing_waits() {
    let mut session = session();
    say(&mut session, FromBroker::Blocked { why: "full".into() });
    assert_eq!(frames(&mut session), []);
    assert!(session.may_read());
    publish(&mut session, b"x");
    assert!(!session.may_read());
    let blocked = connection::Blocked { reason: "full".into() };
    let blocked = AMQPClass::Connection(connection::AMQPMethod::Blocked(blocked));
    assert_eq!(frames(&mut session), [AMQPFrame::Method(0, blocked)]);
    say(&mut session, FromBroker::Unblocked);
    assert_eq!(frames(&mut session).len(), 1);
    assert!(session.may_read());
}

#[test]
fn a_worker_may_publish_while_others_are_blocked() {
    let mut session = session();
    consume(&mut session, "jobs");
    answer_all(&mut session);
    assert!(!session.defer_publish());
    say(&mut session, FromBroker::Blocked { why: "full".into() });
    assert!(session.defer_publish());
    deliver(&mut session, job(1));
    assert!(!session.defer_publish());
}

#[test]
fn a_refused_message_ends_its_channel_and_its_confirm_is_not_told() {
    let mut session = session();
    confirm_select(&mut session);
    consume(&mut session, "jobs");
    answer_all(&mut session);
    deliver(&mut session, job(1));
    publish(&mut session, b"x");
    let Some(ToBroker::Publish(Publish { number, .. })) = words(&mut session).pop() else {
        panic!()
    };
    frames(&mut session);
    let refusal = Refused { code: 404, text: "no exchange".into() };
    say(&mut session, FromBroker::Refused { number, refusal });
    let frames = frames(&mut session);
    let [AMQPFrame::Method(1, AMQPClass::Channel(channels::AMQPMethod::Close(close)))] =
        &frames[..]
    else {
        panic!("{frames:?}")
    };
    assert_eq!((close.reply_code, close.class_id, close.method_id), (404, 60, 40));
    // What the channel had goes back.
    let words = words(&mut session);
    assert!(matches!(&words[0], ToBroker::Call { question: Question::Cancel { .. }, .. }));
    assert!(matches!(&words[1], ToBroker::Settle { how: Settlement::Return, .. }));
    assert!(!session.log.has_publishes());
}

/// What befalls a session.
#[derive(Clone, Debug)]
enum Step {
    Publish,
    Deliver,
    Ack,
    /// The broker hears so many words, and answers so many of them.
    Hear(usize, usize),
    Die,
}

proptest! {
    /// However often leaders die in the middle: each message is confirmed once, is new
    /// once at most, and none is lost; each ack arrives.
    #[test]
    fn nothing_is_lost_between_leaders(steps in prop::collection::vec(prop_oneof![
        3 => Just(Step::Publish),
        2 => Just(Step::Deliver),
        2 => Just(Step::Ack),
        3 => (0usize..6, 0usize..6).prop_map(|(heard, answered)| Step::Hear(heard, answered)),
        1 => Just(Step::Die),
    ], 0..60)) {
        let mut session = session();
        confirm_select(&mut session);
        consume(&mut session, "jobs");
        answer_all(&mut session);
        frames(&mut session);
        let (mut published, mut delivered, mut acked) = (0u64, 0i64, 0u64);
        let (mut new, mut seen, mut settled) = (Vec::new(), Vec::new(), Vec::new());
        let mut told = Vec::new();
        let mut unanswered: VecDeque<ToBroker> = VecDeque::new();
        let end = [Step::Die, Step::Hear(usize::MAX, usize::MAX)];
        for step in steps.into_iter().chain(end) {
            match step {
                Step::Publish => {
                    published += 1;
                    publish(&mut session, &published.to_be_bytes());
                }
                Step::Deliver => {
                    delivered += 1;
                    deliver(&mut session, job(delivered));
                }
                Step::Ack if acked < delivered as u64 => {
                    acked += 1;
                    let ack = basic::Ack { delivery_tag: acked, multiple: false };
                    basic_method(&mut session, basic::AMQPMethod::Ack(ack));
                }
                Step::Ack => {}
                Step::Hear(heard, answered) => {
                    for word in std::iter::from_fn(|| session.next()).take(heard) {
                        match &word {
                            ToBroker::Publish(publish) => {
                                seen.push(publish.message.body.clone());
                                if !publish.repeated {
                                    new.push(publish.message.body.clone());
                                }
                            }
                            ToBroker::Settle { jobs, .. } => settled.extend(jobs.clone()),
                            _ => {}
                        }
                        unanswered.push_back(word);
                    }
                    for word in unanswered.drain(..answered.min(unanswered.len())) {
                        match word {
                            ToBroker::Publish(Publish { number, .. }) => {
                                let (first, last, accepted) = (number, number, true);
                                say(&mut session, FromBroker::Confirmed { first, last, accepted });
                            }
                            ToBroker::Settle { number, .. } => {
                                say(&mut session, FromBroker::Settled { number });
                            }
                            ToBroker::Call { call, .. } => {
                                say(&mut session, FromBroker::Answer { call, answer: Ok(Answer::Done) });
                            }
                            _ => {}
                        }
                    }
                }
                Step::Die => {
                    unanswered.clear();
                    session.link(Instant::now());
                }
            }
            for frame in frames(&mut session) {
                if let AMQPFrame::Method(1, AMQPClass::Basic(basic::AMQPMethod::Ack(ack))) = frame {
                    prop_assert!(!ack.multiple);
                    told.push(ack.delivery_tag);
                }
            }
        }
        prop_assert!(session.is_settled());
        prop_assert_eq!(told, (1..=published).collect::<Vec<_>>());
        let all: Vec<Bytes> = (1..=published).map(|n| Bytes::copy_from_slice(&n.to_be_bytes())).collect();
        seen.sort();
        seen.dedup();
        prop_assert_eq!(&seen, &all);
        let count = new.len();
        new.sort();
        new.dedup();
        prop_assert_eq!(new.len(), count);
        settled.sort();
        settled.dedup();
        prop_assert_eq!(settled, (1..=acked as i64).map(job).collect::<Vec<_>>());
    }
}
