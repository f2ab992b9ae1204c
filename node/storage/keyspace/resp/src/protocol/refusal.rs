//! Why a command was not carried out, in the words of Redis, by which clients tell errors.

use std::borrow::Cow;

use rung_cache::WrongKind;

use crate::protocol::Args;

#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongKind,
    #[error("ERR syntax error")]
    Syntax,
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    #[error("ERR value is not a valid float")]
    NotAFloat,
    #[error("ERR no such key")]
    NoKey,
    #[error("ERR index out of range")]
    Index,
    #[error("ERR value is out of range, must be positive")]
    NotPositive,
    #[error("ERR value is out of range")]
    OutOfRange,
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    #[error("ERR invalid expire time in '{0}' command")]
    ExpireTime(String),
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    TooLong,
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    NoMemory,
    #[error(
        "CROSSSLOT Keys in request don't hash to the same slot. Give them a common {{hash tag}}, \
         or add [redis] to rung.toml and use REDIS_URL, which has all keys in one place"
    )]
    CrossSlot,
    /// Anything else, as a whole.
    #[error("{0}")]
    Other(Cow<'static, str>),
    /// No refusal: there is nothing yet, and the client waits for so many milliseconds, 0 for
    /// ever.
    #[error("the command is blocked")]
    Waits(u64),
}

impl Refusal {
    pub const fn text(text: &'static str) -> Self {
        Self::Other(Cow::Borrowed(text))
    }

    /// The arguments of a subcommand are malformed.
    pub fn subcommand(args: Args) -> Self {
        let name = String::from_utf8_lossy(args.at(0)).to_uppercase();
        let part = String::from_utf8_lossy(args.at(1));
        let text = format!(
            "ERR unknown subcommand or wrong number of arguments for '{part}'. Try {name} HELP."
        );
        Self::Other(text.into())
    }
}

impl From<WrongKind> for Refusal {
    fn from(_: WrongKind) -> Self {
        Self::WrongKind
    }
}

pub type Outcome = Result<(), Refusal>;
