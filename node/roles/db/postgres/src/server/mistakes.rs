//! Mistakes that tests have copies make, to see that they are noticed.

use std::collections::BTreeSet;
use std::path::PathBuf;

use parking_lot::Mutex;

use crate::server::home::Home;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Mistake {
    /// It follows a primary as it is, also with what that one lacks.
    KeepsAll,
    /// It goes back to where it left its primary before that one has written down its timeline.
    RewindsAtOnce,
    /// It takes the next timeline that it knows of as free, though another copy may have it.
    TakesAnyTimeline,
}

static MADE: Mutex<BTreeSet<(Mistake, PathBuf)>> = Mutex::new(BTreeSet::new());

/// From now on this copy makes that mistake.
pub fn mistake(home: &Home, mistake: Mistake) {
    MADE.lock().insert((mistake, home.path().to_owned()));
}

pub(crate) fn makes(home: &Home, mistake: Mistake) -> bool {
    MADE.lock().contains(&(mistake, home.path().to_owned()))
}
