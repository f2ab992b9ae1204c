//! Classes of traffic, and their budgets of streams and buffer memory.

use std::sync::Arc;

use rung_budget::{Budget, Exhausted, Permit, Tenant};
use serde::{Deserialize, Serialize};

use crate::mesh::MeshLimits;

/// Classes share neither connections nor budgets.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Class {
    Http,
    Sessions,
    Bulk,
    Replication,
}

/// The class of a data stream, and the app that it is charged to.
#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    pub(crate) class: Class,
    pub(crate) tenant: Tenant,
    is_long_lived: bool,
}

impl Traffic {
    /// A log that commits wait for. These streams always have the largest window.
    pub const REPLICATION: Self = Self::new(Class::Replication, Tenant::NODE);
    /// A transfer of the cluster's own, such as a snapshot or a release.
    pub const TRANSFER: Self = Self::new(Class::Bulk, Tenant::NODE);
    /// A short request that a client's session waits for. It shares the sessions' connection.
    pub const QUERY: Self = Self::new(Class::Sessions, Tenant::NODE);

    pub(crate) const fn new(class: Class, tenant: Tenant) -> Self {
        Self { class, tenant, is_long_lived: false }
    }

    /// A connection from a load balancer to an instance.
    pub fn http(app: &str) -> Self {
        Self::new(Class::Http, Tenant::of(app))
    }

    /// A connection to an instance that may be idle for hours, such as a WebSocket. QUIC cannot
    /// shrink a window, so these streams get only a part of the memory of their class.
    pub fn tunnel(app: &str) -> Self {
        Self { is_long_lived: true, ..Self::http(app) }
    }

    /// A client's session with a store.
    pub fn sessions(app: &str) -> Self {
        Self::new(Class::Sessions, Tenant::of(app))
    }

    /// A transfer of an app's data, such as a file.
    pub fn bulk(app: &str) -> Self {
        Self::new(Class::Bulk, Tenant::of(app))
    }
}

/// The limit of a stream's unread data. QUIC fixes it for a whole connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Window {
    Large,
    Medium,
    Small,
}

impl Window {
    pub const ALL: [Self; 3] = [Self::Large, Self::Medium, Self::Small];

    pub fn bytes(self, limits: &MeshLimits) -> u32 {
        match self {
            Self::Large => limits.stream_window,
            Self::Medium => limits.stream_window.min(256 << 10),
            Self::Small => limits.stream_window.min(64 << 10),
        }
    }
}

/// The resources that a stream holds until its receiving half is dropped.
#[derive(Debug)]
pub(crate) struct Lease {
    _stream: Permit,
    /// From the budget of the class, and for a long-lived stream also from that of tunnels.
    credit: Option<(Permit, Option<Permit>)>,
    /// The reservation of the largest useful window, if it was refused.
    refused: Option<(Arc<Budget>, Tenant, u64)>,
    /// Marks the connection as in use.
    pub connection: Option<Arc<()>>,
}

impl Lease {
    pub fn is_undersized(&self) -> bool {
        let Some((budget, tenant, bytes)) = &self.refused else { return false };
        budget.try_take(*tenant, *bytes).is_ok()
    }
}

pub(crate) struct Budgets {
    /// Streams in both directions, indexed by [`Class`].
    pub streams: [Arc<Budget>; 4],
    /// Bytes of large and of medium windows, for each class but replication.
    credit: [[Arc<Budget>; 2]; 3],
    /// The third of the HTTP class's credit that long-lived streams may hold.
    tunnel_credit: [Arc<Budget>; 2],
}

impl Budgets {
    pub fn new(limits: &MeshLimits) -> Self {
        let streams = |name| Budget::new(name, "--max-streams", limits.max_streams.into());
        let credit = |bytes| Budget::new("mesh-windows", "--buffer-memory", bytes);
        let share = limits.buffer_bytes / 6;
        Self {
            streams: ["http-streams", "session-streams", "bulk-streams", "replication-streams"]
                .map(streams),
            credit: [(); 3].map(|()| [share; 2].map(credit)),
            tunnel_credit: [share / 3; 2].map(credit),
        }
    }

    pub fn admit(&self, traffic: Traffic) -> Result<Lease, Exhausted> {
        let stream = self.streams[traffic.class as usize].try_take(traffic.tenant, 1)?;
        Ok(Lease { _stream: stream, credit: None, refused: None, connection: None })
    }

    /// Reserves the largest useful window that the budget allows. A small one needs no credit.
    pub fn reserve_window(
        &self,
        lease: &mut Lease,
        traffic: Traffic,
        is_same_dc: bool,
        limits: &MeshLimits,
    ) -> Window {
        let Some(credit) = self.credit.get(traffic.class as usize) else { return Window::Large };
        let skips_large = is_same_dc && traffic.class != Class::Bulk;
        for (window, budget) in Window::ALL.into_iter().zip(credit).skip(skips_large.into()) {
            let bytes = u64::from(window.bytes(limits));
            let take = |budget: &Arc<Budget>| budget.try_take(traffic.tenant, bytes);
            let tunnel = traffic.is_long_lived.then(|| take(&self.tunnel_credit[window as usize]));
            lease.credit = take(budget).ok().zip(tunnel.transpose().ok());
            if lease.credit.is_some() {
                return window;
            }
            lease.refused.get_or_insert_with(|| (Arc::clone(budget), traffic.tenant, bytes));
        }
        Window::Small
    }
}
