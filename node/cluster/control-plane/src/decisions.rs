//! What should change: the placement of roles, replicas and processes, scaling, and repair.

pub mod autoscale;
pub mod certificates;
pub mod clock;
pub mod databases;
pub mod formats;
pub mod instances;
pub(crate) mod own_files;
pub mod placement;
mod projects;
pub mod regions;
pub mod rollout;
pub mod runs;
pub mod scheduler;
pub mod volumes;
pub(crate) mod zone_transfers;
