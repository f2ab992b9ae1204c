//! Images, sandboxes, resource limits and volumes.

mod images;
mod limits;
mod sandbox;
mod volumes;
