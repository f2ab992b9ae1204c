//! Who may connect, and that a password which was right once need not be checked at length
//! again.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use ring::hmac;

use crate::ScramVerifier;

const KEY: usize = 32;

/// A user as the node tells it.
#[derive(Clone, Debug)]
pub struct UserRecord {
    /// The name of the app.
    pub name: String,
    pub verifier: ScramVerifier,
}

fn mac(key: &[u8], message: &[u8]) -> [u8; KEY] {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    hmac::sign(&key, message).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// A user, and the password that was right before.
#[derive(Debug)]
struct User {
    verifier: ScramVerifier,
    /// Its hash under a key that only this process has.
    seen: OnceLock<[u8; KEY]>,
}

/// The users by name.
#[derive(Clone, Debug)]
pub struct Users {
    users: HashMap<String, Arc<User>>,
    nobody: Arc<User>,
    secret: [u8; KEY],
}

impl Default for Users {
    fn default() -> Self {
        let secret = rand::random();
        // So that users who do not exist take as long.
        let verifier = ScramVerifier::impossible("", &secret);
        let nobody = Arc::new(User { verifier, seen: OnceLock::new() });
        Self { users: HashMap::new(), nobody, secret }
    }
}

impl Users {
    /// These are the users from now on. Who stays as it was need not prove itself at
    /// length again.
    pub fn replaced_by(&self, records: Vec<UserRecord>) -> Users {
        let users = records.into_iter().map(|record| {
            let user = self.users.get(&record.name);
            let user = user.filter(|user| user.verifier == record.verifier).cloned();
            let new = || Arc::new(User { verifier: record.verifier, seen: OnceLock::new() });
            (record.name, user.unwrap_or_else(new))
        });
        Users { users: users.collect(), nobody: self.nobody.clone(), secret: self.secret }
    }

    /// The names of all.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    /// Whether the password was right before. If not, it must be checked.
    pub fn remembers(&self, name: &str, password: &[u8]) -> bool {
        let seen = self.users.get(name).and_then(|user| user.seen.get());
        seen.is_some_and(|seen| *seen == mac(&self.secret, password))
    }

    /// Checks a password. It takes some milliseconds, also for who does not exist.
    pub fn check(&self, name: &str, password: &[u8]) -> bool {
        let user = self.users.get(name).unwrap_or(&self.nobody);
        let fits = user.verifier.fits(password);
        if fits {
            let _ = user.seen.set(mac(&self.secret, password));
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_checked_once_at_length_and_a_wrong_one_always() {
        let record = || {
            UserRecord { name: "photos".into(), verifier: "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=".parse().unwrap() }
        };
        // The example of RFC 7677.
        assert!(record().verifier.fits(b"pencil"));
        let users = Users::default().replaced_by(vec![record()]);
        assert!(!users.remembers("photos", b"pencil"));
        assert!(!users.check("photos", b"pen") && !users.check("nobody", b"pencil"));
        assert!(users.check("photos", b"pencil"));
        let users = users.replaced_by(vec![record()]);
        assert!(users.remembers("photos", b"pencil") && !users.remembers("photos", b"pen"));
        let other = UserRecord { name: "photos".into(), verifier: ScramVerifier::new("other") };
        assert!(!users.replaced_by(vec![other]).remembers("photos", b"pencil"));
    }
}
