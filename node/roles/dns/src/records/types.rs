//! Record types, classes and TTLs in zone file syntax.

use hickory_proto::rr::RecordType;

use super::error::{Omission, RecordError};

const SERVED: &str = "A AAAA ANAME CAA CERT CNAME CSYNC HINFO HTTPS MX NAPTR NS OPENPGPKEY PTR SMIMEA SOA SRV \
     SSHFP SVCB TLSA TXT";
const DNSSEC: &str = "CDNSKEY CDS DLV DNSKEY DS KEY NSEC NSEC3 NSEC3PARAM NXT RRSIG SIG TA ZONEMD";
/// Other registered types. A word that is in no list is probably a mistake, and so an error.
const UNSUPPORTED: &str = "A6 AFSDB AMTRELAY APL ATMA AVC DHCID DNAME DOA DSYNC EID EUI48 EUI64 GPOS HIP IPSECKEY ISDN \
     KX L32 L64 LOC LP MB MD MF MG MINFO MR NID NIMLOC NINFO NSAP NSAP-PTR NULL PX RESINFO RKEY \
     RP RT SINK TALINK TSIG URI WALLET WINS WINSR WKS X25";
/// Redirects and similar services that providers export as if they were records.
const PROVIDER_FEATURES: &str = "FRAME FWD LUA POOL REDIRECT URL URL301 URLFWD WEBFWD WR";

/// The type that `word` names, or why records of that type are left out.
pub(super) fn classify(word: &str) -> Result<Result<RecordType, Omission>, RecordError> {
    let mut upper = word.to_ascii_uppercase();
    let number = upper.strip_prefix("TYPE").and_then(|number| number.parse::<u16>().ok());
    if let Some(number) = number {
        upper = RecordType::from(number).to_string();
    }
    let is_in = |list: &str| list.split(' ').any(|name| name == upper);
    Ok(match upper.parse() {
        Ok(kind) if is_in(SERVED) => Ok(kind),
        _ if upper == super::ALIAS => Ok(RecordType::ANAME),
        _ if upper == "SPF" => Err(Omission::Spf),
        _ if is_in(DNSSEC) => Err(Omission::Dnssec),
        _ if is_in(PROVIDER_FEATURES) => Err(Omission::ProviderFeature),
        _ if is_in(UNSUPPORTED) || number.is_some() => Err(Omission::UnsupportedType),
        _ => return Err(RecordError::UnknownType(word.chars().take(80).collect())),
    })
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Class {
    Internet,
    /// cli53 exports the aliases of Route 53 in this class.
    Aws,
    Other,
}

pub(super) fn class(word: &str) -> Option<Class> {
    match word.to_ascii_uppercase().as_str() {
        "IN" | "CLASS1" => Some(Class::Internet),
        "AWS" => Some(Class::Aws),
        "CH" | "CHAOS" | "CS" | "HS" => Some(Class::Other),
        other => other.strip_prefix("CLASS")?.parse::<u16>().ok().map(|_| Class::Other),
    }
}

/// Parses seconds, or a duration with BIND's units such as `1h30m`.
pub(super) fn ttl(word: &str) -> Result<u32, RecordError> {
    let seconds = |part: &str| {
        let digits = part.trim_end_matches(|character: char| character.is_ascii_alphabetic());
        let unit = match part[digits.len()..].to_ascii_lowercase().as_str() {
            "" | "s" => 1,
            "m" => 60,
            "h" => 3600,
            "d" => 86_400,
            "w" => 604_800,
            _ => return None,
        };
        digits.parse::<u32>().ok()?.checked_mul(unit)
    };
    word.split_inclusive(|character: char| character.is_ascii_alphabetic())
        .try_fold(0_u32, |sum, part| sum.checked_add(seconds(part)?))
        .filter(|_| !word.is_empty())
        .ok_or_else(|| RecordError::invalid(word, "a TTL such as 3600 or 1h"))
}
