//! Why a zone file or a record is refused, or a record is left out.

/// A zone file that cannot be imported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ZoneFileError {
    #[error("line {line}: {error}")]
    Line { line: usize, error: RecordError },
    #[error("the file is larger than {0} bytes")]
    TooLarge(usize),
    #[error("the file does not specify its domain; pass it with --domain")]
    NoDomain,
    #[error("--domain is invalid: {0}")]
    Domain(RecordError),
}

/// A record or directive that is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("a quote is not closed on this line")]
    UnclosedQuote,
    #[error("a parenthesis is not closed")]
    UnclosedParenthesis,
    #[error("a closing parenthesis has no opening one")]
    UnopenedParenthesis,
    #[error("the control character {0:?} is not allowed outside quotes")]
    ControlCharacter(char),
    #[error("{0:?} has an invalid escape; write \\ and a character, or \\000 to \\255")]
    Escape(String),
    #[error("the string starts with a typographic quote; use \" instead")]
    TypographicQuote,
    #[error("a record must be on one line")]
    SeveralLines,
    #[error("$INCLUDE is not supported; copy the included records into this file")]
    Include,
    #[error("the directive {0} is not supported; write out the records instead")]
    Directive(String),
    #[error("{0:?} is a relative name, and the file does not specify its domain; pass --domain")]
    NoOrigin(String),
    #[error("the first record has no name; remove the spaces at the start of the line")]
    NoOwner,
    #[error("{0:?} is not a record type")]
    UnknownType(String),
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("{found:?} is not {expected}")]
    Invalid { found: String, expected: &'static str },
    #[error("unexpected {0:?} after the end of the data")]
    Trailing(String),
    #[error("the {kind} data is invalid: {cause}")]
    Data { kind: String, cause: String },
    #[error("the file is for {found}, not for {expected}; check the file and --domain")]
    OtherDomain { found: String, expected: String },
    #[error("{name} has a CNAME and another record (line {other}); remove one of them")]
    CnameConflict { name: String, other: usize },
    #[error(transparent)]
    Omitted(#[from] Omission),
}

impl RecordError {
    pub(super) fn at(self, line: usize) -> ZoneFileError {
        ZoneFileError::Line { line, error: self }
    }

    pub(super) fn invalid(found: &str, expected: &'static str) -> Self {
        Self::Invalid { found: found.chars().take(80).collect(), expected }
    }
}

/// Why a well-formed record is not imported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Omission {
    #[error("not in {0}")]
    OutsideZone(String),
    #[error("Rung's own name servers are named instead")]
    Generated,
    #[error("not of the Internet class")]
    Class,
    #[error("Rung does not support DNSSEC")]
    Dnssec,
    #[error("the SPF type is obsolete (RFC 7208); publish the policy as a TXT record")]
    Spf,
    #[error("Rung does not serve this record type")]
    UnsupportedType,
    #[error("this is a feature of the previous provider, not a DNS record")]
    ProviderFeature,
    #[error("Rung serves only names that consist of letters, digits, - and _")]
    UnsupportedName,
    #[error(
        "an alias to {0}, which this cluster does not serve; add its addresses as A and AAAA \
         records, or use a CNAME if the name is not the apex"
    )]
    OutsideAlias(String),
}
