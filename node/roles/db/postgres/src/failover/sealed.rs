//! What is left of a copy whose group is over: a majority of it was lost for good, and a new
//! generation begins from the copy that has the most.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use rung_proto::encoding;
use rung_system::durable;
use serde::{Deserialize, Serialize};

use crate::Problem;
use crate::failover::ledger::{Ledger, Place};
use crate::server::home::Home;

const FILE: &str = "accepted";

/// A copy has accepted a new generation: it takes no part in its group any more.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Acceptance {
    pub generation: u64,
    /// What its group had agreed on, as far as this node knows.
    pub ledger: Ledger,
    /// What the copy has; nothing if no generation can begin from it.
    pub has: Place,
}

impl Home {
    /// Remembers that. It is on the disk when this returns.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn accept(&self, acceptance: &Acceptance) -> Result<(), Problem> {
        self.write(FILE, encoding::encode(acceptance))
    }

    /// What the copy has accepted last.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn acceptance(&self) -> Result<Option<Acceptance>, Problem> {
        let path = self.path().join(FILE);
        let damaged = |error| Problem::Damaged(format!("{}: {error}", path.display()));
        match fs::read(&path) {
            Ok(bytes) => encoding::decode(&bytes).map(Some).map_err(damaged),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Problem::io(path.display(), error)),
        }
    }

    /// Gives everything another place on the same disk. The copy must have been stopped.
    ///
    /// # Errors
    /// When the disk fails, or something is there.
    pub fn move_to(&self, path: &Path) -> Result<(), Problem> {
        durable::rename(self.path(), path).map_err(|error| Problem::io(path.display(), error))
    }
}

#[cfg(test)]
mod tests {
    use rung_proto::NodeId;

    use super::*;
    use crate::failover::ledger::Entry;

    #[test]
    fn what_a_copy_has_accepted_moves_with_it() {
        let top = tempfile::tempdir().unwrap();
        let (old, new) = (Home::new(top.path().join("7")), Home::new(top.path().join("9")));
        fs::create_dir(old.path()).unwrap();
        assert_eq!(old.acceptance(), Ok(None));
        let mut ledger = Ledger::default();
        ledger.apply(&Entry::Appoint { number: 1, node: NodeId(1), from: Place::default() });
        let has = Place { timeline: 1, position: 5 };
        let accepted = Acceptance { generation: 2, ledger, has };
        old.accept(&accepted).unwrap();
        old.move_to(new.path()).unwrap();
        assert_eq!((old.acceptance(), new.acceptance()), (Ok(None), Ok(Some(accepted))));
        fs::write(new.path().join(FILE), "x").unwrap();
        assert!(new.acceptance().is_err());
        assert!(old.move_to(new.path()).is_err());
    }
}
