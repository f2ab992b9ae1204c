//! How roles are placed: one row for each. What the rows do not say is the same for all.

use rung_proto::Role;

use crate::state::{State, StoreKind};

/// How long a node must be down before what it owns is placed elsewhere.
pub const NODE_GRACE_MS: u64 = 3_000;
/// The part of its disk that a move should leave free on the target.
pub const ROOMY: f64 = 0.15;
/// A node sheds replicas when less than this part of its disk is free.
pub const FULL: f64 = 0.10;

/// The space that a new replica or volume must leave free on a disk.
pub fn reserved_bytes(disk_total: u64) -> u64 {
    (disk_total / 20).min(512 << 20)
}

/// What decides how many nodes have a role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owners {
    /// They are the voters of the control group, whose own log says who they are.
    Voters,
    /// As many as are asked for.
    Asked,
    /// Enough for the processes of apps that run where the role is, and at least so many.
    Processes { least: usize },
}

/// Where the control state holds the verifier of an app's password for a role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Credential {
    /// In the record of the app's store of this kind.
    Store(StoreKind),
    /// In the app's record.
    App,
}

/// The verifier of an app, or of a database without one, for a role.
pub fn verifier<'a>(state: &'a State, role: Role, owner: &str) -> Option<&'a str> {
    match rules(role).credential? {
        Credential::Store(kind) => Some(&state.databases.get(&kind.name_for(owner))?.verifier),
        Credential::App => state.apps.get(owner)?.verifiers.get(&role).map(String::as_str),
    }
}

/// How one role is placed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoleRules {
    pub owners: Owners,
    /// How many nodes of a new cluster should have it.
    pub first_want: u32,
    /// How long a node with it must be down before another one gets it.
    pub grace_ms: u64,
    /// Clients from outside come to its nodes, so voters keep away from them: losing all
    /// voters takes no such node with it.
    pub faces_clients: bool,
    /// With fewer nodes than this that are up, `ctl status` warns.
    pub warn_below: usize,
    /// A node says when it does what the role takes. Of the others it is enough that they
    /// have seen that they own it.
    pub tells: bool,
    /// Its nodes hold copies of stores. They get one over time, and give it up when the
    /// others do not count on it any more.
    pub holds_copies: bool,
    /// Nothing depends on it, so there may be none.
    pub optional: bool,
    /// Set if apps log in to the role; see [`crate::state::bindings`].
    pub credential: Option<Credential>,
}

const PLAIN: RoleRules = RoleRules {
    owners: Owners::Asked,
    first_want: 0,
    grace_ms: NODE_GRACE_MS,
    faces_clients: false,
    warn_below: 0,
    tells: false,
    holds_copies: false,
    optional: false,
    credential: None,
};

const PUBLIC: RoleRules =
    RoleRules { first_want: 2, faces_clients: true, warn_below: 2, tells: true, ..PLAIN };

/// Its clients wait for another node, and what is lost is only a copy.
const CACHE: RoleRules =
    RoleRules { first_want: 1, grace_ms: 0, credential: Some(Credential::App), ..PLAIN };

/// A copy takes long to make, and a node that starts again has most of it.
const STORES: RoleRules = RoleRules { grace_ms: 15_000, tells: true, holds_copies: true, ..PLAIN };

/// How a role is placed.
pub const fn rules(role: Role) -> RoleRules {
    match role {
        Role::Control => RoleRules { owners: Owners::Voters, first_want: 3, ..PLAIN },
        Role::Dns | Role::Lb => PUBLIC,
        // The balancers do the same on their own ports. Its port is opened only where
        // somebody asks for it.
        Role::Cdn => RoleRules { first_want: 0, warn_below: 0, optional: true, ..PUBLIC },
        Role::Web => RoleRules { owners: Owners::Processes { least: 1 }, ..PLAIN },
        Role::Worker => RoleRules { owners: Owners::Processes { least: 0 }, ..PLAIN },
        Role::Db => {
            RoleRules { credential: Some(Credential::Store(StoreKind::Database)), ..STORES }
        }
        Role::Queue => {
            RoleRules { credential: Some(Credential::Store(StoreKind::Queue)), ..STORES }
        }
        Role::Cache => CACHE,
        Role::Redis => {
            RoleRules { credential: Some(Credential::Store(StoreKind::Redis)), ..STORES }
        }
        Role::Files => {
            RoleRules { credential: Some(Credential::Store(StoreKind::Files)), ..STORES }
        }
    }
}
