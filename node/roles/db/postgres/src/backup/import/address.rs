//! The URL of a source.
//!
//! PostgreSQL's tools run as the user that every local server trusts. A URL can therefore name
//! only a TCP address, and no file.

use std::net::Ipv6Addr;
use std::str::FromStr;

use rung_proto::{Code, Failure};

const MAX_VALUE_BYTES: usize = 240;
const PARAMETERS: [(&str, &[&str]); 2] = [
    ("sslmode", &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"]),
    ("channel_binding", &["disable", "prefer", "require"]),
];

/// The lines of a libpq service file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address(pub(super) String);

/// It never quotes the URL, which may contain a password.
fn invalid(why: &str) -> Failure {
    Failure::new(Code::Usage, "the URL of the source is not valid")
        .because(why)
        .next("use postgres://LOGIN@HOST:PORT/DATABASE, and --password-file or the prompt")
}

impl FromStr for Address {
    type Err = Failure;

    fn from_str(url: &str) -> Result<Self, Failure> {
        let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"));
        let rest = rest.ok_or_else(|| invalid("it does not start with postgres://"))?;
        let (user, rest) = rest.rsplit_once('@').ok_or_else(|| invalid("it has no login"))?;
        if user.contains(':') {
            return Err(invalid("it has a password, which process lists would show"));
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (server, name) = rest.split_once('/').ok_or_else(|| invalid("it has no database"))?;
        let (host, port) = host_and_port(server).ok_or_else(|| invalid("it has no TCP address"))?;
        let (user, name) = decode(user).zip(decode(name)).ok_or_else(|| {
            invalid("the login or the database is empty, too long or badly encoded")
        })?;
        let mut lines = format!("host={host}\nport={port}\nuser={user}\ndbname={name}\n");
        for parameter in query.split_terminator('&') {
            let (key, value) = parameter.split_once('=').unwrap_or_default();
            let is_known = PARAMETERS.iter().any(|it| it.0 == key && it.1.contains(&value));
            if !is_known || lines.contains(&format!("\n{key}=")) {
                return Err(invalid(
                    "its parameters can only be a valid sslmode and channel_binding",
                ));
            }
            lines += &format!("{parameter}\n");
        }
        Ok(Self(lines))
    }
}

fn host_and_port(server: &str) -> Option<(&str, u16)> {
    let with_port = server.rsplit_once(':').filter(|_| !server.ends_with(']'));
    let (host, port) = with_port.unwrap_or((server, "5432"));
    let is_name = (1..=MAX_VALUE_BYTES).contains(&host.len())
        && host.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it));
    let host = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']').filter(|it| it.parse::<Ipv6Addr>().is_ok()),
        None => is_name.then_some(host),
    };
    host.zip(port.parse().ok())
}

fn decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok().filter(|it| {
        (1..=MAX_VALUE_BYTES).contains(&it.len())
            && !it.contains(char::is_control)
            && it.trim() == it
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_are_decoded() {
        let address: Address =
            "postgresql://a%40b@[::1]/my%20shop?sslmode=require".parse().unwrap();
        assert_eq!(address.0, "host=::1\nport=5432\nuser=a@b\ndbname=my shop\nsslmode=require\n");
    }

    proptest! {
        #[test]
        fn no_url_adds_a_parameter_or_names_a_socket(
            parts in prop::array::uniform3("(a|a|a|a|%0a|%2f|[%/@:,?&=é\n]|host=){1,2}")
        ) {
            let [user, host, name] = parts;
            if let Ok(Address(lines)) = format!("postgres://{user}@{host}/{name}").parse() {
                prop_assert!(lines.starts_with("host=a") && lines.lines().count() == 4, "{}", lines);
            }
        }
    }
}
