//! Images, sandboxes, resource limits and volumes.

mod images;
mod limits;
mod sandbox;
mod volume_dirs;
mod volumes;
