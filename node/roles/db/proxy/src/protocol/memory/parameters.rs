//! The parameters that a server reports with ParameterStatus.

use std::collections::BTreeMap;
use std::ops::Deref;

/// Values by name. A pool compares these for every transaction, so they are also stored
/// contiguously: walking the map of a client that has waited costs dozens of cache misses.
#[derive(Clone, Debug, Default)]
pub(super) struct Parameters {
    values: BTreeMap<Box<[u8]>, Box<[u8]>>,
    application_name: Box<[u8]>,
    /// All other names and values, each terminated by a zero byte.
    others: Vec<u8>,
}

impl Parameters {
    pub fn insert(&mut self, name: &[u8], value: &[u8]) {
        self.values.insert(name.into(), value.into());
        if name == b"application_name" {
            self.application_name = value.into();
            return;
        }
        self.others.clear();
        for (name, value) in self.values.iter().filter(|it| &**it.0 != b"application_name") {
            for part in [name, value] {
                self.others.extend_from_slice(part);
                self.others.push(0);
            }
        }
    }

    pub fn application_name(&self) -> &[u8] {
        &self.application_name
    }

    pub fn eq_ignoring_name(&self, other: &Self) -> bool {
        self.others == other.others
    }
}

impl PartialEq for Parameters {
    fn eq(&self, other: &Self) -> bool {
        self.application_name == other.application_name && self.eq_ignoring_name(other)
    }
}

impl Deref for Parameters {
    type Target = BTreeMap<Box<[u8]>, Box<[u8]>>;

    fn deref(&self) -> &Self::Target {
        &self.values
    }
}
