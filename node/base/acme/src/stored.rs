//! The account as the caller stores it.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::Request;

const MAX_PENDING_ORDERS: usize = 32;
/// After this time, an order that the CA still processes is replaced by a new one.
const MAX_PENDING_AGE: Duration = Duration::from_secs(3 * 86_400);

/// The library's credentials, with additional fields that it and older releases ignore.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoredAccount {
    #[serde(flatten)]
    pub credentials: Map<String, Value>,
    /// The contact address that the CA has.
    pub email: Option<String>,
    pub pending: Vec<PendingOrder>,
}

/// A finalized order whose certificate has not been received.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PendingOrder {
    pub url: String,
    /// In PEM.
    pub key: String,
    pub names: Vec<String>,
    pub omitted: Vec<(String, String)>,
    pub finalized: SystemTime,
}

impl PendingOrder {
    pub fn satisfies(&self, request: Request<'_>) -> bool {
        self.names.first() == request.required.first()
            && request.required.iter().all(|name| self.names.contains(name))
            && self.finalized.elapsed().unwrap_or_default() < MAX_PENDING_AGE
    }
}

impl StoredAccount {
    /// Replaces an earlier order for the same domain, or else the oldest one at the limit.
    pub fn add(&mut self, order: PendingOrder) {
        self.pending.retain(|other| other.names.first() != order.names.first());
        self.pending.insert(0, order);
        self.pending.truncate(MAX_PENDING_ORDERS);
    }
}
