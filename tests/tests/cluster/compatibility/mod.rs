//! The data of earlier releases, and rolling upgrades.

pub mod commands;
mod old_clusters;
mod released_data;
mod rolling_upgrade;
pub mod upgrades;
