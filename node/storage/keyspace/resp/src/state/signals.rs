//! Messages between the nodes of an app, other than those that clients publish to channels.
//!
//! They travel as invalidations of a key that does not exist, which nodes of older versions
//! ignore instead of passing them to subscribers.

use crate::state::channels::{self, INTERNAL};
use crate::state::events::Classes;
use crate::state::{State, copies};

#[derive(PartialEq, Eq, Debug)]
pub enum Signal<'a> {
    /// SPUBLISH.
    Sharded { channel: &'a [u8], text: &'a [u8] },
    /// The setting `notify-keyspace-events`.
    EventClasses { version: u64, classes: Classes },
}

impl<'a> Signal<'a> {
    fn encode(&self) -> Vec<u8> {
        match self {
            Self::Sharded { channel, text } => {
                [INTERNAL, b"s", &(channel.len() as u32).to_be_bytes(), channel, text].concat()
            }
            Self::EventClasses { version, classes } => {
                [INTERNAL, b"e", &version.to_be_bytes(), &classes.0.to_be_bytes()].concat()
            }
        }
    }

    fn decode(bytes: &'a [u8]) -> Option<Self> {
        match bytes.strip_prefix(INTERNAL)? {
            [b's', rest @ ..] => {
                let (length, rest) = rest.split_first_chunk()?;
                let (channel, text) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
                Some(Self::Sharded { channel, text })
            }
            [b'e', rest @ ..] => {
                let (version, rest) = rest.split_first_chunk()?;
                let classes = Classes(u16::from_be_bytes(*rest.first_chunk()?));
                Some(Self::EventClasses { version: u64::from_be_bytes(*version), classes })
            }
            _ => None,
        }
    }
}

impl State {
    pub fn signal(&self, signal: &Signal) {
        self.copies.tell_others(copies::CHANNEL, &signal.encode());
    }

    /// Handles another node's message on [`copies::CHANNEL`].
    pub fn receive_signal(&mut self, bytes: &[u8]) {
        match Signal::decode(bytes) {
            Some(Signal::Sharded { channel, text }) => {
                self.channels.publish_sharded(channel, text);
            }
            Some(Signal::EventClasses { version, classes }) => {
                self.adopt_event_classes(version, classes);
            }
            None => self.changed_elsewhere(bytes),
        }
    }

    /// SPUBLISH: returns the number of subscribers on all nodes.
    pub fn publish_sharded(&mut self, channel: &[u8], text: &[u8]) -> usize {
        self.signal(&Signal::Sharded { channel, text });
        let elsewhere = self.channels.subscribers.of_channel(&channels::sharded(channel));
        self.channels.publish_sharded(channel, text) + elsewhere
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_round_trip_and_truncated_ones_are_rejected() {
        let classes = Signal::EventClasses { version: 9, classes: Classes(0x1234) };
        for signal in [Signal::Sharded { channel: b"news", text: b"" }, classes] {
            let bytes = signal.encode();
            assert!((0..bytes.len()).all(|end| Signal::decode(&bytes[..end]).is_none()));
            assert_eq!(Signal::decode(&bytes), Some(signal));
        }
    }
}
