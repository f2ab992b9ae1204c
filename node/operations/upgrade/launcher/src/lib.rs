//! Selects the binary that a node runs, and restores the previous one after a failed upgrade.
//!
//! An upgrade never changes the installed `rungd`, which may belong to a package manager. It
//! stores the new binary in the data directory ([`BinaryStore`]). The old process then becomes
//! the *launcher*, which runs the new binary as its child and replaces it if its trial fails.
//! See `docs/design/upgrades.md`.
//!
//! Binaries of different versions meet here. The [`Record`], the output of [`PROBE_ARGUMENT`],
//! the environment variables and the exit code of a restart must therefore stay compatible.

mod probe;
mod startup;
mod stop_timeout;
mod store;
mod supervisor;
#[cfg(test)]
mod tests;

pub use probe::{BuildInfo, OldCluster, PROBE_ARGUMENT, ProbeError, check_staged, probe};
pub use startup::{Process, RestartError, ignore_hangup};
pub use store::{BinaryStore, Fingerprint, Outcome, Record, StoreError, Trial};
