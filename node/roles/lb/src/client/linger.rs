//! How long a client is listened to behind its last response. It may still be sending, and
//! many look at the response only behind their whole body: ending the connection or the
//! stream at once would take the response back.

use std::time::{Duration, Instant};

/// The longest that it may go on.
pub(crate) const LONGEST: Duration = Duration::from_secs(30);
/// The longest that it may pause meanwhile.
pub(crate) const PAUSE: Duration = Duration::from_secs(5);

pub(crate) struct Linger {
    end: Instant,
    pause: Instant,
}

impl Linger {
    pub fn new(longest: Duration) -> Linger {
        let now = Instant::now();
        Linger { end: now + longest, pause: now + PAUSE }
    }

    /// Something has come. Whether that is enough.
    pub fn is_over(&mut self) -> bool {
        let now = Instant::now();
        self.pause = now + PAUSE;
        now >= self.end
    }

    /// When it is over if nothing more comes.
    pub fn until(&self) -> Instant {
        self.end.min(self.pause)
    }
}
