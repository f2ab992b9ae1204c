//! What only databases on PostgreSQL have: locales, server settings, statement statistics.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::RestoreDone;

/// A change of a database's major version. The version that is replaced is retained for `keep_ms`.
/// The change is aborted if copying or comparing the data pauses clients for `max_pause_ms`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum DatabaseUpgrade {
    To {
        major: u32,
        keep_ms: u64,
        max_pause_ms: u64,
    },
    /// Returns to the retained version, which has no write made since the upgrade.
    Rollback {
        accept_data_loss: bool,
        keep_ms: u64,
        max_pause_ms: u64,
    },
    /// Deletes the retained version now.
    Finish,
    /// Moves an embedded database to PostgreSQL under traffic.
    Engine,
}

/// The language codes of ISO 639-1. ICU accepts any name and silently uses its root collation
/// for a misspelled one.
const LANGUAGES: &str = "aa ab ae af ak am an ar as av ay az ba be bg bi bm bn bo br bs ca ce ch \
    co cr cs cu cv cy da de dv dz ee el en eo es et eu fa ff fi fj fo fr fy ga gd gl gn gu gv ha \
    he hi ho hr ht hu hy hz ia id ie ig ii ik io is it iu ja jv ka kg ki kj kk kl km kn ko kr ks \
    ku kv kw ky la lb lg li ln lo lt lu lv mg mh mi mk ml mn mr ms mt my na nb nd ne ng nl nn no \
    nr nv ny oc oj om or os pa pi pl ps pt qu rm rn ro ru rw sa sc sd se sg si sk sl sm sn so sq \
    sr ss st su sv sw ta te tg th ti tk tl tn to tr ts tt tw ty ug uk ur uz ve vi vo wa wo xh yi \
    yo za zh zu";

/// The collation and character classification of a database.
///
/// Locales of the operating system such as `en_US.UTF-8` are not offered: a replica cannot open
/// a database whose locale its machine lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Locale {
    /// Byte order; only ASCII letters have a case.
    C,
    /// Code point order; all Unicode letters have a case.
    CUtf8,
    /// The rules of a language, from ICU. Both codes are ASCII letters.
    Icu { language: [u8; 2], region: Option<[u8; 2]> },
}

impl Locale {
    /// What `ctl init` writes for a new database.
    pub const EN_US: Self = Self::Icu { language: *b"en", region: Some(*b"US") };

    /// The locale that is closest to another server's, such as `de_DE.UTF-8`.
    pub fn closest_to(name: &str) -> Option<Self> {
        let language = name.split(['.', '@']).next()?.replace('_', "-");
        name.parse().or_else(|_| language.parse()).ok()
    }

    /// The sort order in the first `CREATE DATABASE` of a dump, as its server named it.
    pub fn name_in(dump: &str) -> Option<&str> {
        let create = dump.split_once("CREATE DATABASE ")?.1.lines().next()?;
        let value = |key| create.split_once(&format!(" {key} = '"))?.1.split('\'').next();
        ["ICU_LOCALE", "BUILTIN_LOCALE", "LC_COLLATE", "LOCALE"].into_iter().find_map(value)
    }
}

/// A string that names no supported [`Locale`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "unsupported locale {0:?}: expected \"C\", \"C.UTF-8\" or an ICU language tag such as \
     \"en-US\" or \"de\""
)]
pub struct UnsupportedLocale(String);

impl FromStr for Locale {
    type Err = UnsupportedLocale;

    fn from_str(text: &str) -> Result<Self, UnsupportedLocale> {
        let is_language = |code: [u8; 2]| LANGUAGES.split(' ').any(|it| it.as_bytes() == code);
        match *text.as_bytes() {
            _ if matches!(text, "C" | "POSIX") => Ok(Self::C),
            _ if matches!(text, "C.UTF-8" | "C.utf8") => Ok(Self::CUtf8),
            [a, b] if is_language([a, b]) => Ok(Self::Icu { language: [a, b], region: None }),
            [a, b, b'-', c @ b'A'..=b'Z', d @ b'A'..=b'Z'] if is_language([a, b]) => {
                Ok(Self::Icu { language: [a, b], region: Some([c, d]) })
            }
            _ => Err(UnsupportedLocale(text.chars().take(40).collect())),
        }
    }
}

impl fmt::Display for Locale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::C => f.write_str("C"),
            Self::CUtf8 => f.write_str("C.UTF-8"),
            Self::Icu { language, region } => {
                write!(f, "{}", language.escape_ascii())?;
                region.map_or(Ok(()), |region| write!(f, "-{}", region.escape_ascii()))
            }
        }
    }
}

impl TryFrom<String> for Locale {
    type Error = UnsupportedLocale;

    fn try_from(text: String) -> Result<Self, UnsupportedLocale> {
        text.parse()
    }
}

impl From<Locale> for String {
    fn from(locale: Locale) -> Self {
        locale.to_string()
    }
}

/// A server setting that `ctl db set` can change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseSetting {
    pub name: String,
    /// The value from `ctl db set`; absent while the default applies.
    pub value: Option<String>,
    /// The value in effect on the responding node's server, if it has one.
    pub current: Option<String>,
    /// Whether a change restarts the servers.
    pub restart: bool,
    /// The accepted values, for display.
    pub accepts: String,
}

/// One row of `pg_stat_statements` on one node's server.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PostgresStatement {
    pub node: String,
    pub database: String,
    /// With `$1`, `$2` and so on for constants.
    pub text: String,
    pub calls: u64,
    /// Rows returned or changed.
    pub rows: u64,
    pub total_ms: f64,
    pub longest_ms: f64,
}

/// The result of a restore, with the parts of the dump that were not restored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreReport {
    #[serde(flatten)]
    pub done: RestoreDone,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
    /// Where clients may see or change more than in the source of the dump.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn locales_of_the_operating_system_and_unknown_languages_are_rejected() {
        for text in ["C", "C.UTF-8", "de", "en-US", "zu-ZA"] {
            assert_eq!(text.parse::<Locale>().unwrap().to_string(), text);
        }
        assert_eq!("POSIX".parse(), Ok(Locale::C));
        for text in ["", "c", "en_US.UTF-8", "en_US", "en-us", "xx-US", "en-US'"] {
            assert!(text.parse::<Locale>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn an_accepted_locale_survives_encoding(text in "[a-zC]{0,2}(-[A-Z]{2})?|\\PC{0,8}") {
            if let Ok(locale) = text.parse::<Locale>() {
                let bytes = rung_proto::encoding::encode(&locale);
                prop_assert_eq!(rung_proto::encoding::decode::<Locale>(&bytes).unwrap(), locale);
            }
        }
    }
}
