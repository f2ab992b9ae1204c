//! Geolocation: from an MMDB file to the data centers that each client prefers.
//!
//! `ctl` reduces the file to a table of address ranges and places with [`compile_mmdb`]. Each
//! name server combines that table with the locations of the data centers into a [`GeoMap`].

mod mmdb;
mod networks;
mod ranking;
mod table;

use std::collections::BTreeMap;
use std::io::Read;
use std::net::IpAddr;

use rung_api::DcLocation;

pub use self::mmdb::{CompiledMmdb, MmdbError, compile_mmdb};
pub use self::networks::{NetworkListError, NetworkProblem, read_networks};
pub use self::ranking::failover_order;
pub use self::table::TableError;

/// The preferred data centers of every address that a geolocation database locates.
#[derive(PartialEq, Eq)]
pub struct GeoMap {
    v4: Ranges,
    v6: Ranges,
    /// Distinct and never empty.
    orders: Vec<Vec<String>>,
}

impl std::fmt::Debug for GeoMap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "GeoMap({} ranges, {:?})", self.ranges(), self.orders)
    }
}

impl GeoMap {
    /// Reads a compiled table as a stream. Adjacent ranges with the same data centers are merged,
    /// so the map is much smaller than the table.
    ///
    /// # Errors
    /// When the table is damaged, or a newer version of Rung wrote it.
    pub fn load(
        table: impl Read,
        locations: &BTreeMap<String, DcLocation>,
    ) -> Result<Self, TableError> {
        let mut reader = table::Reader::new(table)?;
        let mut numbers: BTreeMap<Vec<String>, u32> = BTreeMap::new();
        let mut orders = Vec::new();
        let mut order_of_place = vec![0];
        for place in reader.places()? {
            let order = ranking::rank(&place, locations);
            if order.is_empty() {
                order_of_place.push(0);
                continue;
            }
            order_of_place.push(*numbers.entry(order).or_insert_with_key(|order| {
                orders.push(order.clone());
                orders.len() as u32
            }));
        }
        let v4 = reader.ranges(table::Family::V4, &order_of_place)?;
        let v6 = reader.ranges(table::Family::V6, &order_of_place)?;
        reader.finish()?;
        Ok(Self { v4, v6, orders })
    }

    /// The number of address ranges. Each takes 12 bytes.
    pub fn ranges(&self) -> usize {
        self.v4.starts.len() + self.v6.starts.len()
    }

    pub fn orders(&self) -> &[Vec<String>] {
        &self.orders
    }

    /// The index of an address's order, if it has one, and the ECS scope of that result.
    pub fn find(&self, address: IpAddr) -> (Option<usize>, u8) {
        let ranges = if address.is_ipv4() { &self.v4 } else { &self.v6 };
        let key = key(address);
        let after = ranges.starts.partition_point(|start| *start <= key);
        let wide = |key: u64| u128::from(key) << 64;
        let next = ranges.starts.get(after).copied().map(wide);
        let scope = scope_between(wide(key), wide(ranges.starts[after - 1]), next);
        ((ranges.values[after - 1] as usize).checked_sub(1), scope)
    }
}

/// The first 64 bits of an address. Longer IPv6 prefixes never differ in their location.
fn key(address: IpAddr) -> u64 {
    match address {
        IpAddr::V4(v4) => u64::from(v4.to_bits()) << 32,
        IpAddr::V6(v6) => (v6.to_bits() >> 64) as u64,
    }
}

/// Ranges of keys that cover a family of addresses. The first starts at 0, and the value 0 means
/// that the range has no location.
#[derive(PartialEq, Eq)]
struct Ranges {
    starts: Vec<u64>,
    values: Vec<u32>,
}

impl Ranges {
    fn new() -> Self {
        Self { starts: vec![0], values: vec![0] }
    }

    /// Sets the value from `start` on, replacing the ranges that start there or later.
    fn set_from(&mut self, start: u64, value: u32) {
        while self.starts.last().is_some_and(|last| *last >= start) {
            self.starts.pop();
            self.values.pop();
        }
        if self.values.last() != Some(&value) {
            self.starts.push(start);
            self.values.push(value);
        }
    }
}

/// The length of the shortest prefix around `address` that lies in the range from `start` to just
/// before `next`.
pub fn scope_between(address: u128, start: u128, next: Option<u128>) -> u8 {
    // The block must hold neither neighbour, so it is one bit longer than
    // what the address has in common with the nearer of them.
    let neighbours = [start.checked_sub(1), next].into_iter().flatten();
    neighbours.map(|other| (address ^ other).leading_zeros() + 1).max().unwrap_or(0) as u8
}
