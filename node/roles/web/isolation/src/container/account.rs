//! Resolves an image's `USER`.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::{fs, io};

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Account {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
    pub home: String,
}

impl Account {
    /// `None` for an unknown name, or an ID above 65535.
    pub fn find(user: &str, passwd: &str, groups: &str) -> Option<Self> {
        let id = |text: &str| text.parse::<u16>().ok().map(u32::from);
        let (user, group) = user.split_once(':').unwrap_or((user, ""));
        let user = if user.is_empty() { "0" } else { user };
        let found = records::<6>(passwd).find(|it| it[0] == user || it[2] == user);
        let [name, _, uid, gid, _, home] = found.unwrap_or([user, "", user, "0", "", "/"]);
        let gid = id(match group {
            "" => gid,
            _ => records::<3>(groups).find(|it| it[0] == group).map_or(group, |it| it[2]),
        })?;
        let memberships = records::<4>(groups)
            .filter(|it| group.is_empty() && it[3].split(',').any(|member| member == name));
        let groups = memberships.filter_map(|it| id(it[2])).chain([gid]).collect();
        Some(Self { uid: id(uid)?, gid, groups, home: home.to_owned() })
    }
}

/// The first fields of each line that has enough.
fn records<const N: usize>(text: &str) -> impl Iterator<Item = [&str; N]> {
    text.lines().filter_map(|line| Vec::from_iter(line.split(':').take(N)).try_into().ok())
}

/// Gives root's files in a volume to `owner`. Those of an app that was no container are all root's.
pub(super) fn claim(top: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
    if uid == 0 || fs::symlink_metadata(top)?.uid() != 0 {
        return Ok(());
    }
    crate::volume::change_owners(top, |old| if old.0 == 0 { (uid, gid) } else { old })?;
    // Last, so that an interrupted start repeats this.
    lchown(top, Some(uid), Some(gid))
}

#[cfg(test)]
mod tests {
    #[test]
    fn users_and_groups_are_found_by_name_or_number() {
        let find = |user| {
            let found = super::Account::find(user, "bad\napp:x:7:8::/a:\r\n", "www:x:33:b,app")?;
            Some(format!("{} {:?} {}", found.uid, found.groups, found.home))
        };
        let found = ["", "app", "7:www", "9:5"].map(|it| find(it).unwrap());
        assert_eq!(found, ["0 [0] /", "7 [33, 8] /a", "7 [33] /a", "9 [5] /"]);
        assert_eq!(["other", "app:other", "65536"].map(find), [None, None, None]);
    }
}
