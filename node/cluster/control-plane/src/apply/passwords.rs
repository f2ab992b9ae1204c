//! Commands about the passwords of an app.

use rung_proto::{Code, Failure};

use super::{Attempt, refuse};
use crate::state::Update;
use crate::state::bindings::ByRole;
use crate::state::passwords::PasswordChange;
use crate::state::rules::{Credential, rules};

impl Attempt<'_> {
    pub(super) fn replace_verifiers(
        &mut self,
        name: &str,
        verifiers: &ByRole,
    ) -> Result<(), Failure> {
        let mut app = self.app(name)?;
        for (role, verifier) in verifiers.clone() {
            let Some(Credential::Store(kind)) = rules(role).credential else {
                app.verifiers.insert(role, verifier);
                continue;
            };
            let name = kind.name_for(name);
            let Some(mut store) = self.machine.state.databases.get(&name).cloned() else {
                return refuse(Code::NotFound, format!("{name} was removed during the operation"));
            };
            store.replace_verifier(verifier);
            self.put(Update::Database(name, Some(Box::new(store))));
        }
        app.password_change =
            Some(PasswordChange { index: self.index, next_id: self.machine.state.next_id });
        self.put_app(app);
        Ok(())
    }

    pub(super) fn orphan_stores(&mut self, app: &str) {
        for mut store in Vec::from_iter(self.machine.state.app_stores(app).cloned()) {
            store.password.is_orphaned = true;
            self.put(Update::Database(store.name.clone(), Some(Box::new(store))));
        }
    }
}
