//! The file system through real kernel mounts: two of them, on one bucket.

mod consistency;
mod gated;
mod locks;
mod names;
mod programs;
mod scene;
mod writes;
