//! Limits that depend on the cluster's format, because every node must refuse the same entries.

use super::{MAX_APPS, MAX_DOMAINS, State};

const RAISED_IN_FORMAT: u32 = 15;

impl State {
    pub fn max_apps(&self) -> usize {
        if self.format < RAISED_IN_FORMAT { 256 } else { MAX_APPS }
    }

    /// The limit for each kind of store.
    pub fn max_stores(&self) -> usize {
        if self.format < RAISED_IN_FORMAT { 64 } else { MAX_APPS }
    }

    /// The limit on domains that have custom records.
    pub fn max_domains(&self) -> usize {
        if self.format < RAISED_IN_FORMAT { 256 } else { MAX_DOMAINS }
    }
}

#[cfg(test)]
mod tests {
    use crate::samples::{Applies, cluster, put_release};
    use crate::state::StoreKind;
    use crate::state::command::{Command, DatabaseCommand};

    #[test]
    fn the_limits_on_apps_and_stores_rise_with_the_format() {
        let (mut machine, kind) = (cluster(&["east"]), StoreKind::Queue);
        for (format, apps, stores) in [(14, 256, 64), (15, 1024, 1024)] {
            machine.state.format = format;
            let app = |number: usize| put_release(&format!("app{number}"), 1, 1);
            let store = |number: usize| Command::Database {
                database: kind.name_for(&format!("app{number}")),
                change: DatabaseCommand::Create { verifier: String::new(), kind },
            };
            let new_apps = (machine.state.apps.len()..apps).map(app);
            let new_stores = (machine.state.databases.len()..stores).map(store);
            machine.done(Command::All(new_apps.chain(new_stores).collect()));
            assert!(machine.run(app(apps)).is_err() && machine.run(store(stores)).is_err());
        }
    }
}
