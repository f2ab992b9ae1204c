//! The jobs that change a database step by step: imports, moves, upgrades, roles and Citus.

pub mod citus;
pub mod import;
pub mod migrate;
mod primary;
mod role_change;
pub mod runner;
mod upgrade;
