//! Replicated buckets: metadata in a shard, and blobs on every replica.
