//! This node's replicas of embedded stores: their files, their status and their routes.

pub mod directory;
pub mod external;
pub mod leases;
pub mod lifecycle;
pub mod replicas;
pub mod room;
pub mod tell;
