//! The role `redis` on a node.
