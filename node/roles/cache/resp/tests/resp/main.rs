//! The server as its clients see it.

mod churn;
mod handover;
mod nodes;
mod oracle;
mod remote;
mod scripts;
mod sessions;
mod spread;
mod support;
mod templates;
