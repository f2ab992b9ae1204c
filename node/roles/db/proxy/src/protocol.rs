//! Clients' sessions: their state, its transfer between servers, and where a statement may run.

mod answers;
mod catalog;
mod classifier;
pub(crate) mod link;
mod memory;
pub mod reads;
mod relay;
mod session;
pub mod sharded;
mod spared;
mod told;

pub use answers::parse_any;
pub use catalog::{Catalog, CatalogCache, Primary};
pub use classifier::Tie;
pub use memory::pins::inspect_session;
pub use memory::pooled::ServerState;
pub use memory::timing::SlowRequest;
pub use relay::{End, Relay, Turn};
pub use session::{Begun, go_on, log_in, may_move};
pub use spared::{Found, IsStateKnown, Keep, Shelf};
pub use told::Told;
