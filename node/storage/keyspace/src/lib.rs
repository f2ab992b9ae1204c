//! One app's part of the cache on one node: keys with texts, hashes, lists, sets, sorted
//! sets and streams, their expiry, and which of them go when memory is short.
//!
//! It is *not* a server: it speaks no protocol, does no I/O and has no clock. Whoever holds a
//! [`Store`] tells it the time. It is not shared between threads either; a lock around it is
//! held for less than a microsecond a command.
//!
//! Short texts lie one behind the other in segments of 64 KiB ([`segments`]), which is why a
//! key of 16 bytes with 64 bytes takes at most 120, and why the limit holds for any mix of
//! sizes: memory is taken and given back by whole segments. Everything else is an
//! [`Object`] on the heap, to which an entry in a segment leads.

mod collection;
mod effects;
mod expiries;
mod hash;
mod index;
mod item;
mod lazy_free;
mod list;
mod object;
mod observed;
mod policy;
mod queues;
mod reclaim;
mod segments;
mod set;
mod sorted_set;
mod store;
pub mod stream;

pub use collection::{Collection, Cursor};
pub use effects::EffectError;
pub use hash::Hash;
pub use item::{Key, LONGEST_KEY};
pub use list::List;
pub use object::{Kind, Object, Text};
pub use observed::{Change, Observed};
pub use policy::Policy;
pub use set::Set;
pub use sorted_set::{Range, SortedSet};
pub use store::{Config, Expiry, Figures, Store, Value, WrongKind};
