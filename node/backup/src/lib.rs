//! Off-site backups of a cluster, and restores from them.
