//! Searches the log files of apps and load balancers on one node.
//!
//! There is no index. A search reads the files backwards until it has enough lines or has passed
//! the start of its time range, and a [`Follower`] polls them. Writers therefore pay nothing for
//! searches. All functions that read files block.

mod access;
mod files;
mod filter;
mod follow;
mod newest;
mod routes;
mod search;
mod secret_mask;
#[cfg(test)]
mod tests;

pub use access::mask_query;
pub use files::{Format, LogFiles, OutputLine};
pub use filter::{Filter, FilterError};
pub use follow::{Cursor, Followed, Follower};
pub use newest::Newest;
pub use routes::summarize;
pub use search::{Coverage, search};
pub use secret_mask::SecretMask;
