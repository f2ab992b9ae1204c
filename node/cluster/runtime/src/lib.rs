//! The actor runtime of a node, on `ractor`.
//!
//! `ractor` provides mailboxes, event loops, links and supervision events. This crate adds typed
//! actors with timers, subscriptions and owned tasks ([`Actor`], [`Context`]), bounded inboxes
//! ([`Inbox`]), a supervision tree with backoff and restart intensity ([`Supervisor`],
//! [`RestartHistory`]), calls to actors on other nodes ([`ActorRouter`], [`call`]), the table of
//! mesh services ([`ServiceTable`]), and a watchdog over event loops ([`Watchdog`]).
//!
//! It is not a distributed actor system: actors are not located, migrated or monitored across
//! nodes, and messages are delivered at most once. Actors carry control. Bodies, pages and
//! snapshots travel on streams of the mesh.

#![allow(clippy::disallowed_methods, reason = "this crate provides the owned alternatives")]

mod activity;
mod actor;
mod actors;
mod address;
mod inbox;
mod panics;
mod publish;
mod remote;
mod restart;
mod router;
mod services;
mod serving;
mod supervisor;
mod task;
mod watchdog;

pub use activity::{Activity, ActivityGuard};
pub use actor::{Actor, Context, Shutdown, TaskResult, Timer};
pub use actors::{Actors, CrashError};
pub use address::ActorAddress;
pub use inbox::{CallError, Inbox, Reply, SendError};
pub use panics::{log_panics, panic_count};
pub use publish::set_if_different;
pub use remote::{CallOptions, RemoteError, Retry, call};
pub use restart::{Decision, Exit, Restart, RestartHistory, RestartPolicy};
pub use router::{ActorRefusal, ActorRouter, Request, RouteTaken, decode_call};
pub use services::{ServiceHandler, ServiceTable, ServiceTaken, service};
pub use serving::{Serving, request_server};
pub use supervisor::{Child, ChildSpec, Supervisor};
pub use task::{Task, TaskSet, spawn};
pub use watchdog::{
    LoopState, StallReport, Thread, Verdict, Watch, Watchdog, WatchdogConfig, WatchdogCounters,
};
