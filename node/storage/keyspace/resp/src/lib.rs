//! The clients of the cache: programs that speak RESP2, RESP3 or memcached's text protocol.
//!
//! It is *not* the store, which is `rung-cache`, and does not decide which node has which keys:
//! it is told which apps and which nodes there are.
//!
//! A thread for each processor serves connections. All requests of a pipeline that have come
//! are carried out under one lock of the app's data, and their replies are sent in one write.
//! Commands about keys of other nodes go there over streams of the mesh, where the same
//! [`session`] carries them out.
//! Replies and errors are those of Redis 7, which the tests compare with.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod app;
mod arrivals;
mod call;
mod channels;
mod commands;
#[cfg(test)]
mod complexity;
mod connection;
mod copies;
mod counts;
mod directory;
mod durable;
mod errands;
mod events;
mod frames;
mod fuzzing;
mod glob;
mod handover;
mod links;
mod login;
mod memcached;
mod moving;
mod mux;
mod number;
mod peers;
mod rdb;
mod refusal;
mod reply;
mod request;
mod route;
mod scripts;
mod server;
mod service;
mod session;
mod signals;
mod slots;
mod socket;
mod subscribers;
mod table;
mod top;
mod waiters;

pub use app::Tell;
pub use directory::{Directories, Directory, Member, SLOTS, Scope, slot};
pub use durable::{Durable, ScriptChange, authenticate};
pub use fuzzing::{parse_any, parse_any_text};
pub use mux::parse_any_link;
pub use peers::{Peer, Peers};
pub use rdb::parse_any_dump;
pub use server::{
    Answer, AppFigures, AppRecord, CODE_REFUSED, Limits, Primary, Server, ServerConfig, ServerError,
};
pub use session::resume::{Checkpoint, Labels, Receipt, SessionProgress};
pub use top::{Top, TopKey};
