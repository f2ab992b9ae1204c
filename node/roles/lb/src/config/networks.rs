//! Sets of IP networks.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use rung_proto::Prefix;

/// A set of networks. An IPv4 address and its IPv4-mapped IPv6 form are the same address.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Networks {
    /// Sorted and disjoint.
    ranges: Vec<RangeInclusive<u128>>,
}

impl Networks {
    pub fn new(prefixes: &[Prefix]) -> Self {
        let mut sorted: Vec<_> = prefixes.iter().map(range).collect();
        sorted.sort_by_key(|range| *range.start());
        let mut ranges: Vec<RangeInclusive<u128>> = Vec::new();
        for next in sorted {
            match ranges.last_mut() {
                Some(last) if next.start() <= last.end() => {
                    *last = *last.start()..=*last.end().max(next.end());
                }
                _ => ranges.push(next),
            }
        }
        Self { ranges }
    }

    #[inline]
    pub fn contains(&self, address: IpAddr) -> bool {
        !self.ranges.is_empty() && {
            let bits = bits(address);
            let index = self.ranges.partition_point(|range| *range.end() < bits);
            self.ranges.get(index).is_some_and(|range| range.contains(&bits))
        }
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn range(prefix: &Prefix) -> RangeInclusive<u128> {
    let length = u32::from(prefix.length()) + if prefix.address().is_ipv4() { 96 } else { 0 };
    let first = bits(prefix.address());
    first..=first | u128::MAX.checked_shr(length).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_networks_and_both_families_are_matched() {
        let prefixes = ["10.1.0.0/16", "10.0.0.0/8", "192.0.2.7/32", "2001:db8::/32"];
        let networks = Networks::new(&prefixes.map(|text| text.parse().unwrap()));
        for inside in ["10.0.0.0", "10.255.255.255", "::ffff:10.2.0.1", "192.0.2.7", "2001:db8::1"]
        {
            assert!(networks.contains(inside.parse().unwrap()), "{inside}");
        }
        for outside in ["9.255.255.255", "11.0.0.0", "192.0.2.8", "2001:db9::", "::10.0.0.1"] {
            assert!(!networks.contains(outside.parse().unwrap()), "{outside}");
        }
    }
}
