//! The properties and headers of a message that affect routing and queueing.

use std::time::Duration;

use amq_protocol::types::AMQPValue;
use bytes::Bytes;

use crate::arguments::{LONGEST, text, whole};
use crate::link::Refusal;
use crate::properties::{Field, Properties, decode};
use crate::refusal;

/// What the publisher of a message requests.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct PublishOptions {
    pub priority: u8,
    pub ttl: Option<Duration>,
    pub delay: Option<Duration>,
    /// An `x-delay` given as a string, which only `x-delayed-message` exchanges honor.
    pub delay_string: Option<Duration>,
    pub deduplication_key: Option<String>,
    /// Additional routing keys from the headers `CC` and `BCC`.
    pub extra_keys: Vec<String>,
    pub has_bcc: bool,
    /// The encoded header table, for headers exchanges.
    pub headers: Bytes,
}

/// Checks properties as the broker does when the message is published.
///
/// # Errors
/// Returns the refusal that the broker would send.
pub fn validate_properties(encoded: &Bytes) -> Result<(), Refusal> {
    PublishOptions::parse(encoded).map(drop)
}

impl PublishOptions {
    pub fn parse(encoded: &Bytes) -> Result<Self, Refusal> {
        let properties = Properties::parse(encoded)
            .ok_or_else(|| refusal(501, "the properties of a message are malformed"))?;
        let mut options = Self {
            priority: properties.get(Field::Priority).map_or(0, |priority| priority[0]),
            ttl: properties.get(Field::Expiration).map(expiration).transpose()?,
            headers: encoded.slice_ref(properties.headers().0),
            ..Self::default()
        };
        for (name, value) in properties.headers().entries() {
            match name {
                b"x-delay" => options.set_delay(decode(value))?,
                b"x-deduplication-header" => {
                    let key = decode(value);
                    options.deduplication_key = key.as_ref().and_then(text).map(str::to_owned);
                }
                b"CC" | b"BCC" => {
                    let keys = routing_keys(decode(value)).ok_or_else(|| {
                        refusal(406, "the headers CC and BCC must be arrays of routing keys")
                    })?;
                    options.extra_keys.extend(keys);
                    options.has_bcc |= name == b"BCC";
                }
                _ => {}
            }
        }
        Ok(options)
    }

    /// Anything but a positive number means no delay. RabbitMQ's delayed-message plugin negates
    /// the header on delivery, and clients republish it that way.
    fn set_delay(&mut self, value: Option<AMQPValue>) -> Result<(), Refusal> {
        let Some(value) = value else { return Ok(()) };
        let (target, milliseconds) = match (&value, text(&value)) {
            (_, Some(string)) => (&mut self.delay_string, string.parse().ok()),
            (AMQPValue::Float(number), _) => (&mut self.delay, Some(*number as i64)),
            (AMQPValue::Double(number), _) => (&mut self.delay, Some(*number as i64)),
            _ => (&mut self.delay, whole(&value)),
        };
        let milliseconds = milliseconds.filter(|it| *it > 0).map(i64::cast_unsigned);
        if milliseconds.is_some_and(|milliseconds| milliseconds > LONGEST) {
            return Err(refusal(406, format!("the header x-delay exceeds {LONGEST} milliseconds")));
        }
        *target = milliseconds.map(Duration::from_millis);
        Ok(())
    }
}

fn expiration(value: &[u8]) -> Result<Duration, Refusal> {
    let value = String::from_utf8_lossy(value);
    let milliseconds = value.parse().ok().filter(|milliseconds| *milliseconds <= LONGEST);
    milliseconds.map(Duration::from_millis).ok_or_else(|| {
        refusal(406, format!("the expiration \"{value}\" is not a number from 0 to {LONGEST}"))
    })
}

/// The strings in a `CC` or `BCC` header. Returns `None` if the header is not an array.
pub(crate) fn routing_keys(header: Option<AMQPValue>) -> Option<Vec<String>> {
    let AMQPValue::FieldArray(keys) = header? else { return None };
    Some(keys.as_slice().iter().filter_map(text).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_header(name: &str, value: AMQPValue) -> Result<PublishOptions, Refusal> {
        PublishOptions::parse(&Properties::default().encode_with_headers(&[], &[(name, value)]))
    }

    #[test]
    fn only_a_positive_number_is_a_delay() {
        let delay = |value| with_header("x-delay", value).map(|options| options.delay);
        let second = Ok(Some(Duration::from_secs(1)));
        assert_eq!(delay(AMQPValue::ShortInt(1_000)), second);
        assert_eq!(delay(AMQPValue::Double(1_000.5)), second);
        for value in [AMQPValue::LongInt(-1_000), AMQPValue::LongInt(0), AMQPValue::Void] {
            assert_eq!(delay(value), Ok(None));
        }
        assert_eq!(delay(AMQPValue::LongString("1000".into())), Ok(None));
        assert_eq!(delay(AMQPValue::LongLongInt(i64::MAX)).unwrap_err().code, 406);
    }
}
