//! The owners of an image's files, and the node's IDs that stand for them.
//!
//! Root in a container is the app's own user. Its other IDs are in an aligned block, so an ID on
//! disk reveals the inner one without any table.

use crate::Owner;

/// The number of user IDs, and of group IDs, in a container.
pub const BLOCK: u32 = 1 << 16;
/// Above the default ranges of `/etc/subuid` and LXD.
const FIRST: u32 = 1 << 30;
/// One for each app user. The block after them belongs to no app.
const BLOCKS: u32 = 10_000;

/// The metadata of an entry, as its image sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Attributes {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    /// Seconds since 1970. Only files are unpacked with it.
    pub mtime: u64,
}

/// How files are assigned to an app.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ownership {
    /// All are private to one user.
    Single(Owner),
    /// They keep their [`Attributes`], in the container of the app with this user.
    Mapped(u32),
}

impl From<Owner> for Ownership {
    fn from(owner: Owner) -> Self {
        Self::Single(owner)
    }
}

impl Ownership {
    /// The node's user and group for those of an image.
    pub fn of(self, uid: u32, gid: u32) -> Owner {
        match self {
            Self::Single(owner) => owner,
            Self::Mapped(user) => Some((outer(user, uid), outer(user, gid))),
        }
    }
}

/// The node's ID for one in the container of `user`. IDs beyond the block become root.
pub fn outer(user: u32, id: u32) -> u32 {
    if (1..BLOCK).contains(&id) { FIRST + user % BLOCKS * BLOCK + id } else { user }
}

/// An ID that records an inner one until the app's user on this node is known.
pub fn unassigned(id: u16) -> u32 {
    FIRST + BLOCKS * BLOCK + u32::from(id)
}

/// Reverses [`outer`] and [`unassigned`].
pub fn inner(id: u32) -> u16 {
    if (FIRST..=unassigned(u16::MAX)).contains(&id) { (id % BLOCK) as u16 } else { 0 }
}
