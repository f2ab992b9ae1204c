//! The file system through real kernel mounts: two of them, on one bucket.

mod consistency;
mod gated;
mod names;
mod programs;
mod scene;
