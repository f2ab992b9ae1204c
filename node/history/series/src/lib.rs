//! Time series of a cluster's metrics: samples, their files, and queries.
