//! As which user servers run: PostgreSQL refuses root.

use std::fs;
use std::io;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use crate::Problem;

/// The user that Debian's packages bring.
const NAME: &str = "postgres";

/// A user and its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
}

/// The user that servers run as; nothing means that of this process.
pub fn account() -> Result<Option<Account>, Problem> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let users = fs::read_to_string("/etc/passwd")
        .map_err(|error| Problem::io("/etc/passwd cannot be read", error))?;
    match find(&users, NAME) {
        Some(account) => Ok(Some(account)),
        None => Err(Problem::Machine(format!(
            "there is no user {NAME} on this machine, and PostgreSQL does not run as root"
        ))),
    }
}

fn find(users: &str, name: &str) -> Option<Account> {
    users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let (found, _, uid, gid) = (fields.next()?, fields.next()?, fields.next()?, fields.next()?);
        (found == name).then_some(())?;
        Some(Account { uid: uid.parse().ok()?, gid: gid.parse().ok()? })
    })
}

/// Gives a file to the account.
pub fn give(path: &Path, account: Option<Account>) -> io::Result<()> {
    match account {
        Some(Account { uid, gid }) => chown(path, Some(uid), Some(gid)),
        None => Ok(()),
    }
}

/// A directory above `path` that others than its owner cannot pass through.
pub fn closed_above(path: &Path) -> Option<PathBuf> {
    use std::os::unix::fs::PermissionsExt;
    let is_closed = |dir: &&Path| {
        fs::metadata(dir).is_ok_and(|metadata| metadata.permissions().mode() & 0o001 == 0)
    };
    path.ancestors().skip(1).find(is_closed).map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_user_is_found_by_its_whole_name() {
        let users = "root:x:0:0:root:/root:/bin/sh\npostgres2:x:7:7::/:\npostgres:x:105:111::/:\n";
        assert_eq!(find(users, "postgres"), Some(Account { uid: 105, gid: 111 }));
        assert_eq!(find(users, "post"), None);
        assert_eq!(find("postgres:x:many:111", "postgres"), None);
    }

    #[test]
    fn a_closed_directory_on_the_way_is_named() {
        let top = tempfile::tempdir().unwrap();
        let closed = top.path().join("closed");
        fs::create_dir_all(closed.join("data")).unwrap();
        for dir in [top.path(), &closed.join("data")] {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o711)).unwrap();
        }
        fs::set_permissions(&closed, fs::Permissions::from_mode(0o700)).unwrap();
        assert_eq!(closed_above(&closed.join("data/pg")), Some(closed.clone()));
        fs::set_permissions(&closed, fs::Permissions::from_mode(0o711)).unwrap();
        assert_eq!(closed_above(&closed.join("data/pg")), None);
    }
}
