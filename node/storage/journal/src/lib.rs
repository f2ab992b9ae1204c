//! An append-only log of opaque records in a replicated shard.
