//! Makes Cargo select the same features of third-party crates for any selection of tests.
//!
//! Cargo unifies features only among the packages of one command, and compiles a crate and all its
//! dependents again for each combination. This crate depends on every third-party crate, and is a
//! dev-dependency of the others. A build of `-p rung-node` or `-p rung-control` does not include it.
//! `tests/layers.py` keeps both lists complete.
