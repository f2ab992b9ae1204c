//! Records the history of metrics on a node, and replicates it to the other nodes.
