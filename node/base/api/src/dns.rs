//! Records of domains that their owner gives.

use serde::{Deserialize, Serialize};

/// One record, as in a zone file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct DnsRecord {
    /// Relative to the domain: `@` is the domain itself, `www`, `*.preview`.
    pub name: String,
    /// For example `MX`. `ALIAS` is answered by the load balancers.
    pub kind: String,
    /// Seconds that it may be cached.
    pub ttl: u32,
    /// What follows the type, names in full with their final dot.
    pub data: String,
}

impl DnsRecord {
    /// Whether the data is in the generic form of RFC 3597, `\# LENGTH HEX`. Nodes before
    /// format 11 would reject it or serve it as text.
    pub fn is_generic(&self) -> bool {
        self.data.starts_with("\\# ")
    }
}

/// What is to become of the records of a domain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DnsChange {
    /// These and no others.
    Import(Vec<DnsRecord>),
    /// These in place of those of the same name and type, of which there is at least one.
    Set(Vec<DnsRecord>),
    /// Those of a name, or of one type there.
    Remove { name: String, kind: Option<String> },
}

/// A zone file, or a single name, that a node is to read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DnsText {
    File {
        text: String,
        /// Where the file does not say it.
        domain: Option<String>,
    },
    Record {
        /// In full, for example `www.photos.test`.
        name: String,
        kind: String,
        ttl: u32,
        data: Vec<String>,
    },
    /// Only where it belongs.
    Name {
        name: String,
        /// Selects the domain that stores this type, if the name is in several.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        kind: Option<String>,
    },
}

/// What was read: a domain, and records in it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DnsRead {
    pub domain: String,
    /// That of a single name, relative to the domain.
    pub name: String,
    pub records: Vec<DnsRecord>,
    /// What of a file does not count here, and why.
    #[serde(default)]
    pub left_out: Vec<String>,
    /// Records that are accepted, but may not behave as they did at the previous provider.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// What importing the file would change. Absent for single names, and from older nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diff: Option<DnsDiff>,
}

/// The difference between a domain's stored records and those of a zone file.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DnsDiff {
    pub added: Vec<DnsRecord>,
    /// The old and the new version of records with the same name and type.
    pub changed: Vec<(DnsRecord, DnsRecord)>,
    pub removed: Vec<DnsRecord>,
    pub unchanged: usize,
    /// Every stored record would be removed, and the file is empty or only a fragment of a zone.
    pub wipes: bool,
}

/// A domain that the cluster answers for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DnsZone {
    pub domain: String,
    /// The app that the load balancers serve there.
    pub app: Option<String>,
    /// The owner's own.
    pub records: Vec<DnsRecord>,
    /// The name servers, with the addresses that the registrar must know.
    pub servers: Vec<DnsServerName>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DnsServerName {
    pub name: String,
    pub addresses: Vec<String>,
}
