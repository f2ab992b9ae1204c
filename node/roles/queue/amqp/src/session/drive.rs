//! A session between any bytes of a client and a broker that agrees to most things, for
//! the fuzzer.

use std::time::Instant;

use bytes::BytesMut;
use rung_queue::link::{
    Answer, Delivery, FromBroker, JobId, Publish, Question, Refusal as Refused, ToBroker,
};

use super::{Flow, Session, Setup};
use crate::wire::{Agreed, Capabilities, Frame, MAX_OF_ANY, Output, take_frame};

/// `channel.open` on channel 1.
const OPEN: &[u8] = &[1, 0, 1, 0, 0, 0, 5, 0, 20, 0, 10, 0, 0xce];

/// Has a session do what a client says. What it answers are frames, whatever the client
/// and other clients have said.
pub fn drive_any(bytes: &[u8]) {
    let now = Instant::now();
    let setup = Setup {
        id: [0; 16],
        app: "app".to_owned(),
        instance: None,
        capabilities: Capabilities { consumer_cancel_notify: true, ..Capabilities::default() },
        agreed: Agreed { channel_max: 3, frame_max: MAX_OF_ANY, heartbeat: 0 },
        max_message: MAX_OF_ANY,
    };
    let mut session = Session::new(setup, None);
    session.link(now);
    let mut input = BytesMut::from(&[OPEN, bytes].concat()[..]);
    while let Ok(Some(frame)) = take_frame(&mut input, MAX_OF_ANY) {
        let flow = session.frame(frame);
        while let Some(word) = session.next() {
            for said in answer(word) {
                if session.heard(said, now).is_err() {
                    return;
                }
            }
        }
        read(std::mem::take(&mut session.output));
        if flow != Ok(Flow::Goes) {
            return;
        }
    }
    session.leave();
}

/// Checks that everything is a frame.
fn read(output: Output) {
    let mut written = BytesMut::from(output.waiting());
    while !written.is_empty() {
        let frame = take_frame(&mut written, MAX_OF_ANY);
        assert!(matches!(frame, Ok(Some(frame)) if frame != Frame::Heartbeat));
    }
}

/// What a broker says to that. Every message is delivered to the first consumer.
fn answer(word: ToBroker) -> Vec<FromBroker> {
    match word {
        ToBroker::Call { call, question } => {
            let answer = match question {
                Question::DeclareQueue { passive: true, name, .. } => {
                    Err(Refused { code: 404, text: name })
                }
                Question::DeclareQueue { .. } => Ok(Answer::Queue { messages: 1, consumers: 1 }),
                _ => Ok(Answer::Done),
            };
            vec![FromBroker::Answer { call, answer }]
        }
        ToBroker::Publish(Publish { number, message, .. }) => {
            let job = JobId { epoch: 0, place: number as i64 };
            let delivery = Delivery { job, redelivered: false, message };
            let text = delivery.message.routing_key.clone();
            vec![
                FromBroker::Delivery { consumer: 1, delivery },
                FromBroker::Returned { number, code: 312, text },
                FromBroker::Confirmed { first: number, last: number, accepted: true },
            ]
        }
        ToBroker::Settle { number, .. } => vec![FromBroker::Settled { number }],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use amq_protocol::frame::{AMQPFrame, WriteContext, gen_frame};
    use amq_protocol::protocol::{AMQPClass, basic};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn whatever_a_client_says_it_is_answered_with_frames(
            frames in prop::collection::vec((
                prop::sample::select(vec![1u8, 1, 1, 2, 3, 8]),
                0u16..3,
                prop::sample::select(vec![
                    [0u8, 50, 0, 10], [0, 50, 0, 20], [0, 50, 0, 40], [0, 60, 0, 40],
                    [0, 60, 0, 20], [0, 60, 0, 30], [0, 60, 0, 70], [0, 60, 0, 80],
                    [0, 60, 0, 120], [0, 60, 0, 10], [0, 40, 0, 10], [0, 85, 0, 10],
                    [0, 20, 0, 10], [0, 20, 0, 40], [0, 60, 0, 0], [0, 10, 0, 11],
                    [0, 90, 0, 10], [0, 90, 0, 20], [0, 90, 0, 30],
                ]),
                prop::collection::vec(prop_oneof![3 => Just(0u8), 1 => any::<u8>()], 0..40),
            ), 0..10),
        ) {
            let mut all = Vec::new();
            for (kind, channel, method, rest) in frames {
                let size = (method.len() + rest.len()) as u32;
                let head = [&[kind][..], &channel.to_be_bytes(), &size.to_be_bytes()].concat();
                all.extend([&head, &method[..], &rest, &[0xce]].concat());
            }
            crate::parse_any(&all);
            crate::parse_any(&all[..all.len() / 2]);
        }
    }

    #[test]
    fn a_name_that_clients_do_not_take_does_not_reach_them() {
        let method = |method| {
            let frame = AMQPFrame::Method(1, AMQPClass::Basic(method));
            gen_frame(&frame)(WriteContext::from(Vec::new())).unwrap().into_inner().0
        };
        let consume = method(basic::AMQPMethod::Consume(basic::Consume {
            queue: "q".into(),
            ..Default::default()
        }));
        let mut publish = method(basic::AMQPMethod::Publish(basic::Publish {
            routing_key: "a?b".into(),
            ..Default::default()
        }));
        let at = publish.iter().position(|byte| *byte == b'?').unwrap();
        publish[at] = 0;
        let header = [2, 0, 1, 0, 0, 0, 14, 0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xce];
        drive_any(&[&consume[..], &publish, &header].concat());
    }
}
