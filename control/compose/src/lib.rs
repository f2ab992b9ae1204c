//! Reads a Compose project for `ctl init` and `ctl deploy`.
//!
//! `load` merges the files as `docker compose config` does, into the types of `spec`. `resolve`
//! turns those into containers, stores and routes, and lists what it cannot honor. It invents,
//! replaces and drops nothing. All input comes through [`Input`].

mod dockerfile;
mod error;
mod forms;
mod init;
mod interpolate;
mod load;
mod mounts;
mod ports;
mod readers;
mod resolve;
mod select;
mod service;
mod settings;
mod spec;
mod stores;
#[cfg(test)]
mod tests;
mod text;
mod yaml;

pub use dockerfile::Stage;
pub use error::Error;
pub use init::{HTTPS_REDIRECT, manifest};
pub use load::Input;
pub use resolve::{Resolved, resolve};
pub use select::{compose_files, dockerfile};
pub use service::Service;
pub use settings::Settings;
pub use text::to_name;
