//! Runs alert rules and deliveries on a node.
