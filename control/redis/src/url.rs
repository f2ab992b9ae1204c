//! `redis://` and `rediss://` URLs.

use http::Uri;
use percent_encoding::percent_decode_str;

const DEFAULT_PORT: u16 = 6379;

/// Not `Debug`, because it holds a password.
pub struct Url {
    pub host: String,
    pub port: u16,
    pub is_tls: bool,
    pub user: Vec<u8>,
    pub password: Vec<u8>,
    pub database: u32,
}

impl Url {
    /// Parses `redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]`.
    pub fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        let uri: Uri = address.parse().ok()?;
        let host = uri.host().filter(|host| !host.is_empty())?;
        matches!(scheme, "redis" | "rediss").then_some(Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: if host == address { DEFAULT_PORT } else { uri.port_u16()? },
            is_tls: scheme == "rediss",
            user: percent_decode_str(user).collect(),
            password: percent_decode_str(password).collect(),
            database: if database.is_empty() { 0 } else { database.parse().ok()? },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_may_be_encoded_or_literal() {
        let url = Url::parse("rediss://me:a%20:/@b@[::1]:7000/3").unwrap();
        assert_eq!((&*url.host, url.port, url.is_tls, url.database), ("::1", 7000, true, 3));
        assert_eq!((&*url.user, &*url.password), (&b"me"[..], &b"a :/@b"[..]));
        assert_eq!(Url::parse("redis://old/").unwrap().port, 6379);
    }

    #[test]
    fn no_part_of_a_url_is_ignored() {
        for rest in ["", ":6379", "old:99999", "old:secret", "old/x", "old?db=1", "old/0?ssl=1"] {
            assert!(Url::parse(&format!("redis://{rest}")).is_none(), "{rest}");
        }
        assert!(Url::parse("http://old").is_none());
    }
}
