//! Writes small files in the MaxMind DB format, version 2, with 32-bit records.

use std::net::IpAddr;

/// The `build_epoch` of every file: 2026-01-01.
pub const BUILT_S: u64 = 1_767_225_600;

/// A value in the data section.
#[derive(Clone, Debug)]
pub enum Value {
    Text(String),
    Double(f64),
    U16(u16),
    U32(u32),
    U64(u64),
    Map(Vec<(&'static str, Value)>),
    Array(Vec<Value>),
}

impl Value {
    pub fn text(text: &str) -> Self {
        Self::Text(text.to_owned())
    }

    /// A record of a country database.
    pub fn country(continent: &str, country: &str) -> Self {
        Self::Map(area(continent, country))
    }

    /// A record of a city database. `area_code` is a country, or a subdivision such as `US-CA`.
    pub fn city(continent: &str, area_code: &str, latitude: f64, longitude: f64) -> Self {
        let (country, subdivision) = area_code.split_once('-').unwrap_or((area_code, ""));
        let mut fields = area(continent, country);
        let location = vec![
            ("accuracy_radius", Self::U16(20)),
            ("latitude", Self::Double(latitude)),
            ("longitude", Self::Double(longitude)),
        ];
        fields.push(("location", Self::Map(location)));
        // DB-IP's free database has subdivisions without codes.
        let mut first = vec![names()];
        first.extend((!subdivision.is_empty()).then(|| ("iso_code", Self::text(subdivision))));
        fields.push(("subdivisions", Self::Array(vec![Self::Map(first)])));
        Self::Map(fields)
    }

    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text) => scalar(2, text.as_bytes(), out),
            Self::Double(number) => scalar(3, &number.to_be_bytes(), out),
            Self::U16(number) => scalar(5, &number.to_be_bytes(), out),
            Self::U32(number) => scalar(6, &number.to_be_bytes(), out),
            Self::U64(number) => scalar(9, &number.to_be_bytes(), out),
            Self::Map(fields) => {
                control(7, fields.len(), out);
                for (key, value) in fields {
                    scalar(2, key.as_bytes(), out);
                    value.write(out);
                }
            }
            Self::Array(items) => {
                control(11, items.len(), out);
                items.iter().for_each(|item| item.write(out));
            }
        }
    }
}

fn names() -> (&'static str, Value) {
    ("names", Value::Map(vec![("en", Value::text("A name"))]))
}

fn area(continent: &str, country: &str) -> Vec<(&'static str, Value)> {
    vec![
        ("continent", Value::Map(vec![("code", Value::text(continent)), names()])),
        ("country", Value::Map(vec![("iso_code", Value::text(country)), names()])),
    ]
}

fn scalar(kind: u8, bytes: &[u8], out: &mut Vec<u8>) {
    control(kind, bytes.len(), out);
    out.extend_from_slice(bytes);
}

fn control(kind: u8, size: usize, out: &mut Vec<u8>) {
    assert!(size < 285, "longer values need more size bytes");
    let size_bits = size.min(29) as u8;
    if kind < 8 {
        out.push((kind << 5) | size_bits);
    } else {
        out.extend([size_bits, kind - 7]);
    }
    if size >= 29 {
        out.push((size - 29) as u8);
    }
}

#[derive(Clone, Copy)]
enum Child {
    Empty,
    Node(usize),
    Data(usize),
}

/// Builds an IPv6 database. A network must be listed after the networks that contain it.
///
/// # Panics
/// When a network is not in CIDR notation, or has the length 0.
pub fn build<N: AsRef<str>>(database_type: &str, networks: &[(N, Value)]) -> Vec<u8> {
    let mut nodes = vec![[Child::Empty; 2]];
    let mut data = Vec::new();
    for (network, value) in networks {
        insert(&mut nodes, network.as_ref(), data.len());
        value.write(&mut data);
    }
    let mut file = Vec::new();
    for child in nodes.iter().flatten() {
        let record = match *child {
            Child::Empty => nodes.len(),
            Child::Node(index) => index,
            Child::Data(offset) => nodes.len() + 16 + offset,
        };
        file.extend((record as u32).to_be_bytes());
    }
    file.extend([0u8; 16]);
    file.extend(data);
    file.extend_from_slice(b"\xab\xcd\xefMaxMind.com");
    let metadata = Value::Map(vec![
        ("binary_format_major_version", Value::U16(2)),
        ("binary_format_minor_version", Value::U16(0)),
        ("build_epoch", Value::U64(BUILT_S)),
        ("database_type", Value::text(database_type)),
        ("description", Value::Map(vec![("en", Value::text("Test data"))])),
        ("ip_version", Value::U16(6)),
        ("languages", Value::Array(vec![Value::text("en")])),
        ("node_count", Value::U32(nodes.len() as u32)),
        ("record_size", Value::U16(32)),
    ]);
    metadata.write(&mut file);
    file
}

fn insert(nodes: &mut Vec<[Child; 2]>, network: &str, offset: usize) {
    let (address, length) = network.split_once('/').expect("CIDR notation");
    let length: usize = length.parse().expect("a prefix length");
    let (bits, length) = match address.parse::<IpAddr>().expect("an address") {
        IpAddr::V4(v4) => (u128::from(v4.to_bits()), length + 96),
        IpAddr::V6(v6) => (v6.to_bits(), length),
    };
    let side = |depth: usize| ((bits >> (127 - depth)) & 1) as usize;
    let mut node = 0;
    for depth in 0..length - 1 {
        let child = nodes[node][side(depth)];
        node = match child {
            Child::Node(next) => next,
            leaf => {
                let next = nodes.len();
                nodes.push([leaf; 2]);
                nodes[node][side(depth)] = Child::Node(next);
                next
            }
        };
    }
    nodes[node][side(length - 1)] = Child::Data(offset);
}
