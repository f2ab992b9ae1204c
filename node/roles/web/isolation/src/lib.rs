//! Starts an app's process with its own user, files, limits and network.
//!
//! [`Isolator::start`] is the entry point for every kind of process. It prepares what needs the
//! node's privileges, and passes an [`ExecSpec`] to a helper process, which applies the rest in
//! [`exec_app`]. This crate knows nothing about releases, health or the cluster.

mod bind_hook;
mod bpf;
mod cgroups;
mod command;
mod container;
mod descriptors;
pub mod directories;
mod exec;
pub mod family;
pub mod folders;
mod hostname;
mod image_root;
mod mounts;
mod network;
pub mod process;
pub mod procfs;
pub mod program;
mod sandbox;
mod shell_words;
mod start;
mod user_namespace;
pub mod view;
pub mod volume;

pub use bind_hook::HookError;
pub use command::CommandTree;
pub use container::{Container, ContainerRequest, Unsupported};
pub use exec::{EXEC_ARGUMENT, ExecSpec, exec_app};
pub use hostname::Hostname;
pub use network::{
    Link, NetworkError, NetworkFault, NodeNetwork, Peers, Routes, answer_locally, forward, reset,
};
pub use sandbox::ports::restrict as restrict_listener;
pub use start::{Isolator, Network, Request, Sandbox, StartError};
