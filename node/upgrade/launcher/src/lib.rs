//! Selects the binary that a node runs.
