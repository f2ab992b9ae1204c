//! Membership, placement, operations and data centers.

mod data_centers;
mod exit_codes;
mod formation;
mod homes;
mod lost_responses;
mod node_removal;
mod nodes;
mod operations;
mod outages;
mod overload;
mod partitions;
mod pools;
mod random_operations;
mod redaction;
mod remote;
mod replica_sets;
mod restarts;
mod under_load;
pub mod voters;
