//! Connects to servers outside the cluster, with the trust store and proxy of the system.
