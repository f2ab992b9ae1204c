//! What the state and the nodes' reports imply: which replicas count, what can be lost, and how
//! much capacity is left.

pub mod attachments;
pub mod backlogs;
pub mod bindings;
pub mod capacity;
pub mod containers;
pub(crate) mod cpu;
pub mod databases;
pub mod failovers;
pub(crate) mod growth;
pub mod lifecycle;
pub mod links;
pub mod losses;
pub(crate) mod majorities;
pub mod operators;
pub mod own_files;
pub mod passwords;
pub(crate) mod progress;
pub mod regions;
pub mod restore;
pub mod roles;
pub mod sandbox;
pub mod services;
pub mod storage;
pub mod upgrade;
pub mod view;
pub mod volumes;
