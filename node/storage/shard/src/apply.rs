//! The last stage: committed entries settle on the primary, and are written on the replicas.

pub mod acknowledged;
pub mod damage;
pub mod former;
pub mod landing;
pub mod machine;
