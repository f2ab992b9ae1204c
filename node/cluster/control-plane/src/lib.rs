//! What the cluster should be, and how it gets there.
//!
//! Everything here is a pure function of state, observation and time. Each folder is a layer, and
//! imports only from itself and the layers before it:
//!
//! 1. [`state`]: the desired [`State`] that the control group replicates, and the [`Command`]s.
//! 2. [`apply`]: [`Machine::apply`] changes the state by a command, the same on every voter.
//! 3. [`queries`]: what follows from the state and from the [`View`] that one node observes.
//! 4. [`decisions`]: placement, scheduling, autoscaling and repair.
//! 5. [`plans`]: [`plan()`] turns an operator's change into an operation with steps.
//! 6. [`mod@reconcile`]: one pass of the leader, which also advances running operations.
//!
//! It is *not* consensus, and it does no I/O: the node feeds it and carries out
//! what it says. Liveness never enters the replicated state.
//!
//! The re-exports below group the items by topic for other crates. This crate does not use them.

pub mod apply;
pub mod decisions;
pub mod plans;
pub mod queries;
pub mod reconcile;
pub mod state;

#[cfg(test)]
mod samples;
#[cfg(test)]
mod simulation;

pub use apply::Machine;
pub use decisions::runs::platforms;
pub use decisions::{autoscale, certificates, instances, placement, rollout, scheduler};
pub use plans::{generation, plan};
pub use queries::view::{self, View};
pub use queries::{
    capacity, containers, failovers, lifecycle, links, losses, regions, sandbox, services, storage,
    volumes,
};
pub use reconcile::{Action, reconcile};
pub use state::command::{self, Answer, Command, DatabaseCommand, Outcome, Proposal};
pub use state::{Delta, State, Update, idempotency, name_servers, operation, sealed, secrets};

pub mod bindings {
    pub use crate::{queries::bindings::*, state::bindings::*};
}
pub mod databases {
    pub use crate::{decisions::databases::*, queries::databases::recovery, queries::databases::*};
    pub mod postgres {
        pub use crate::{decisions::databases::postgres::*, queries::databases::postgres::*};
        pub mod citus {
            pub use crate::{queries::databases::postgres::citus::*, state::citus::*};
        }
        pub mod upgrade {
            pub use crate::{
                queries::databases::postgres::upgrade::*, state::database_upgrades::*,
            };
        }
    }
    pub mod staging {
        pub use crate::{queries::databases::staging::*, state::staging::*};
    }
}
pub mod formats {
    pub use crate::{decisions::formats::*, state::formats::*};
}
pub mod operators {
    pub use crate::{queries::operators::*, state::ACCESS_NOTE};
}
pub mod passwords {
    pub use crate::{queries::passwords::*, state::passwords::*};
}
pub mod plan {
    pub use crate::{plans::*, state::formats::BLOCK_FORMAT};
}
pub mod release_history {
    pub use crate::{plans::record_source, state::release_history::*};
}
pub mod restore {
    pub use crate::{queries::restore::*, state::restore::*, state::words::utc};
}
pub mod rules {
    pub use crate::{queries::roles::*, state::rules::*};
}
pub mod upgrade {
    pub use crate::{queries::upgrade::*, state::upgrade::*};
}
