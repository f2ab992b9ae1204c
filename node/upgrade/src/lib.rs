//! A node's part in a rolling upgrade.
