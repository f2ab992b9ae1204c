//! The objects of a bucket that its backup cannot restore.

use parking_lot::Mutex;
use rung_proto::{Code, Failure};

/// Limits the keys in a failure, which is stored in the control state. The log has all of them.
const MAX_LISTED_BYTES: usize = 1000;

#[derive(Default)]
pub(super) struct MissingObjects(Mutex<Summary>);

#[derive(Default)]
struct Summary {
    count: usize,
    listed: Vec<String>,
}

impl MissingObjects {
    pub fn add(&self, key: &str) {
        tracing::error!(?key, "the backup of a file is missing or damaged");
        let mut summary = self.0.lock();
        summary.count += 1;
        if summary.listed.iter().map(String::len).sum::<usize>() < MAX_LISTED_BYTES {
            summary.listed.push(format!("{key:?}"));
        }
    }

    /// Fails with the list of keys, unless it is empty.
    pub fn finish(self) -> Result<(), Failure> {
        let Summary { count, mut listed } = self.0.into_inner();
        let what = match count {
            0 => return Ok(()),
            1 => "1 file is missing or damaged in the backup".to_owned(),
            _ => format!("{count} files are missing or damaged in the backup"),
        };
        listed.sort();
        if listed.len() < count {
            listed.push("and the others in `ctl logs files`".to_owned());
        }
        Err(Failure::new(Code::DataLoss, what).because(listed.join(", ")))
    }
}
