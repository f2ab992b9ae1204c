//! Guesses which variables are secrets, and which mounted files hold data.
//!
//! The result only selects between a refusal and a warning. It never decides what is shown.

/// Also as the end of a word, as in `PGPASSWORD`.
const SECRET_WORDS: &str = "auth credential dsn key pass passphrase passwd password pepper pw pwd salt secret token webhook";
const OTHER_WORDS: &str = "bypass compass oauth valkey";
/// The last word of a setting that only describes a secret, as in `TOKEN_TTL`.
const SETTING_WORDS: &str = "age algorithm days dir domain enabled expiration expiry header host \
    hours length level lifetime method minutes mode name port prefix provider rounds seconds size \
    tag timeout ttl type version";
const MIN_RANDOM_BYTES: usize = 24;

const DATA_EXTENSIONS: &str = "aof csv dat db db3 jsonl ndjson sqlite sqlite3 tsv";
const DATA_WORDS: &str = "accounts acme data database db history state storage store users";

fn has(list: &str, word: &str) -> bool {
    list.split(' ').any(|it| it.eq_ignore_ascii_case(word))
}

pub fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut words = name.split(|it: char| !it.is_ascii_alphabetic());
    let is_secret = |word: &str| {
        let singular = word.strip_suffix('s').unwrap_or(word);
        !has(OTHER_WORDS, word)
            && SECRET_WORDS.split(' ').any(|it| word.ends_with(it) || singular == it)
    };
    !words.clone().next_back().is_some_and(|it| has(SETTING_WORDS, it)) && words.any(is_secret)
}

/// The password of a URL, or else the whole value if it or its name suggests a secret.
pub fn secret_in<'a>(name: &str, value: &'a str) -> Option<&'a str> {
    let login = value.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    let password = login.and_then(|(login, _)| login.split_once(':')).map(|(_, it)| it);
    let lower = value.to_ascii_lowercase();
    let is_secret = is_secret_name(name) && !has("0 1 false no off on true yes", value)
        || ["private key", "password=", "secret=", "token="].iter().any(|it| lower.contains(it))
        || value.split(['/', '.', ':', '-']).any(is_random);
    password.or(is_secret.then_some(value)).filter(|it| !it.is_empty())
}

/// Requires both cases, which a commit ID or a digest lacks.
fn is_random(word: &str) -> bool {
    let classes = [u8::is_ascii_lowercase, u8::is_ascii_uppercase, u8::is_ascii_digit];
    word.len() >= MIN_RANDOM_BYTES
        && word.bytes().all(|it| it.is_ascii_alphanumeric() || b"_+=".contains(&it))
        && classes.iter().all(|class| word.as_bytes().iter().any(class))
}

/// Whether the name of a text file suggests that a service stores data in it.
pub fn is_data_file(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    let (stem, extension) = name.rsplit_once('.').unwrap_or((name, "txt"));
    let last_word = stem.rsplit(['.', '-', '_']).next().unwrap_or(stem);
    has(DATA_EXTENSIONS, extension) || has("json txt", extension) && has(DATA_WORDS, last_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognized_by_name_or_value() {
        for name in ["KEY", "PGPASSWORD", "SECRET_KEY_BASE", "APP_KEYS", "db_pass2"] {
            assert_eq!(secret_in(name, "a"), Some("a"), "{name}");
            assert_eq!([secret_in(name, ""), secret_in(name, "True")], [None; 2]);
        }
        for name in ["TAG", "LOG_LEVEL", "TOKEN_TTL", "KEYCLOAK_URL", "VALKEY_URL"] {
            assert_eq!(secret_in(name, &"0a".repeat(20)), None, "{name}");
        }
        assert_eq!(secret_in("MAIL", "smtp://app:made-up@mail:25"), Some("made-up"));
        assert_eq!(secret_in("MAIL", "smtp://app@mail:25"), None);
        assert!(secret_in("BILLING", &"aB3".repeat(8)).is_some());
    }

    #[test]
    fn configuration_is_not_data() {
        for path in ["/state.json", "/app/orders.csv", "/app/user-data"] {
            assert!(is_data_file(path), "{path}");
        }
        for path in ["/data/site.conf", "/database.yml", "/db-config.json", "/init/data.sql"] {
            assert!(!is_data_file(path), "{path}");
        }
    }
}
