//! As which user an app runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rung_bundle::Owner;
use rung_system::durable;
use rustix::fs::FlockOperation;
use rustix::process::Signal;

use crate::procfs::{self, Stat};
use crate::{family, view};

/// How long ending what an app left behind may take.
const END: Duration = Duration::from_secs(5);
/// The user that owns nothing, on every Linux.
const NOBODY: u32 = 65_534;
/// The range that [`UserPolicy::detect`] takes: above the users of people and of
/// systemd's services, below those of containers.
const FIRST: u32 = 470_000;
const COUNT: u32 = 10_000;

/// As which user apps run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UserPolicy {
    /// As the node's own; all that is possible without root.
    Same,
    /// All apps as one user and group.
    Fixed { uid: u32, gid: u32 },
    /// Each app as one of its own, with a group of the same number.
    PerApp { first: u32, count: u32 },
}

impl UserPolicy {
    /// The strictest that this process can do: one user per app as root, nobody
    /// where the user namespace is too small for that, else its own user.
    pub fn detect() -> Self {
        if !rustix::process::geteuid().is_root() {
            return UserPolicy::Same;
        }
        let mapped = |path| {
            let map = fs::read_to_string(path).unwrap_or_default();
            is_mapped(&map, FIRST + COUNT - 1)
        };
        if mapped("/proc/self/uid_map") && mapped("/proc/self/gid_map") {
            UserPolicy::PerApp { first: FIRST, count: COUNT }
        } else {
            UserPolicy::Fixed { uid: NOBODY, gid: NOBODY }
        }
    }
}

/// Whether a user namespace, described as in `/proc/self/uid_map`, has this id.
fn is_mapped(map: &str, id: u32) -> bool {
    map.lines().any(|line| {
        let mut fields = line.split_ascii_whitespace().map(str::parse::<u64>);
        match (fields.next(), fields.next(), fields.next()) {
            (Some(Ok(inside)), Some(Ok(_)), Some(Ok(count))) => {
                (inside..inside.saturating_add(count)).contains(&u64::from(id))
            }
            _ => false,
        }
    })
}

/// Where the nodes of a machine agree on who has which user: whoever has locked the file of
/// that number has it, until its process ends.
const CLAIMS: &str = "/run/rung/users";

/// The users of this node's apps.
#[derive(Debug)]
pub(crate) struct Users {
    policy: UserPolicy,
    path: PathBuf,
    claims: PathBuf,
    taken: Mutex<Taken>,
    /// Told when an app is no longer suspended.
    resumed: Condvar,
}

#[derive(Default, Debug)]
struct Taken {
    /// Whom each app had last. It is kept in a file, so that an app has the same one again
    /// if nobody else took it meanwhile.
    last: BTreeMap<String, u32>,
    held: BTreeMap<String, Claim>,
    /// Apps whose last processes are being ended. They get no user until that is done.
    suspended: BTreeSet<String>,
}

#[derive(Debug)]
struct Claim {
    uid: u32,
    /// Locked for as long as the claim lasts.
    lock: File,
}

impl Drop for Claim {
    /// Closing is not enough: a child process shares the lock until it calls exec.
    fn drop(&mut self) {
        _ = rustix::fs::flock(&self.lock, FlockOperation::Unlock);
    }
}

impl Users {
    /// Reads whom the apps had in the node's life before, and ends what still runs as one
    /// of them and was started by the node of this name.
    pub fn open(policy: UserPolicy, path: PathBuf, node_name: &str) -> io::Result<Self> {
        let shared = PathBuf::from(CLAIMS);
        let UserPolicy::PerApp { .. } = policy else {
            return Self::open_at(policy, path, shared);
        };
        let claims = match make_claims(&shared) {
            Ok(()) => shared,
            Err(error) => {
                tracing::warn!(%error,
                    "other nodes on this machine may assign the same UIDs to apps");
                path.with_file_name("users")
            }
        };
        let users = Self::open_at(policy, path, claims)?;
        let mark = format!("RUNG_NODE={node_name}");
        let last: Vec<u32> = users.taken.lock().last.values().copied().collect();
        for uid in last {
            if let Some(_claim) = users.claim(uid)? {
                end_all(uid, |stat| family::environment_has(stat.pid, &mark));
            }
        }
        Ok(users)
    }

    fn open_at(policy: UserPolicy, path: PathBuf, claims: PathBuf) -> io::Result<Self> {
        if let UserPolicy::PerApp { .. } = policy {
            make_claims(&claims)?;
        }
        let last = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::other)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(error),
        };
        let taken = Mutex::new(Taken { last, ..Taken::default() });
        Ok(Self { policy, path, claims, taken, resumed: Condvar::new() })
    }

    /// User and group of an app; `None` stands for the node's own.
    pub fn of(&self, app: &str) -> io::Result<Owner> {
        match self.policy {
            UserPolicy::Same => Ok(None),
            UserPolicy::Fixed { uid, gid } => Ok(Some((uid, gid))),
            UserPolicy::PerApp { first, count } => {
                let uid = self.assign(app, first..first.saturating_add(count))?;
                Ok(Some((uid, uid)))
            }
        }
    }

    /// The name of the app's user, as the app is told.
    pub fn name_of(&self, app: &str) -> String {
        let known = |uid| view::name_of(&fs::read("/etc/passwd").unwrap_or_default(), uid);
        let name = match self.policy {
            UserPolicy::Same => known(rustix::process::geteuid().as_raw()),
            UserPolicy::Fixed { uid, .. } => known(uid),
            UserPolicy::PerApp { .. } => None,
        };
        name.unwrap_or_else(|| format!("rung-{app}"))
    }

    /// Keeps an app that has a user of its own from starting, until [`Users::end`] has
    /// ended everything that runs as that user, which it gives back.
    pub fn suspend(&self, app: &str) -> Option<u32> {
        let mut taken = self.taken.lock();
        let uid = taken.held.get(app)?.uid;
        taken.suspended.insert(app.to_owned());
        Some(uid)
    }

    /// Ends everything that runs as the user of a suspended app. Blocks for up to 5 seconds.
    pub fn end(&self, app: &str, uid: u32) {
        end_all(uid, |_| true);
        self.taken.lock().suspended.remove(app);
        self.resumed.notify_all();
    }

    fn assign(&self, app: &str, range: Range<u32>) -> io::Result<u32> {
        let suspended = |taken: &mut Taken| taken.suspended.contains(app);
        let mut taken = self.taken.lock();
        self.resumed.wait_while_for(&mut taken, suspended, 2 * END);
        if let Some(claim) = taken.held.get(app) {
            return Ok(claim.uid);
        }
        let before = taken.last.get(app).copied().filter(|uid| range.contains(uid));
        let others: BTreeSet<u32> = taken.last.values().copied().collect();
        let count = range.len();
        let free = range.filter(|uid| !others.contains(uid));
        for uid in before.into_iter().chain(free) {
            let Some(claim) = self.claim(uid)? else { continue };
            if procfs::user_processes(uid).next().is_some() {
                // Whatever that is, it must not meet an app.
                tracing::warn!(uid, "skipping a UID that another process is using");
                continue;
            }
            taken.held.insert(app.to_owned(), claim);
            if taken.last.insert(app.to_owned(), uid) != Some(uid) {
                self.save(&taken.last)?;
            }
            return Ok(uid);
        }
        Err(io::Error::other(format!(
            "all {count} users for apps are taken; remove {} to start over",
            self.path.display()
        )))
    }

    /// Takes a user for this process, unless another one has it.
    fn claim(&self, uid: u32) -> io::Result<Option<Claim>> {
        let path = self.claims.join(uid.to_string());
        let file = File::options().create(true).append(true).mode(0o600).open(path)?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(Claim { uid, lock: file })),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn save(&self, last: &BTreeMap<String, u32>) -> io::Result<()> {
        durable::replace(&self.path, &serde_json::to_vec(last).map_err(io::Error::other)?)
    }
}

fn make_claims(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Ends those processes of a user that `wanted` picks, and what they start meanwhile.
fn end_all(uid: u32, wanted: impl Fn(&Stat) -> bool) {
    let deadline = Instant::now() + END;
    loop {
        let left: Vec<Stat> = procfs::user_processes(uid).filter(&wanted).collect();
        if left.is_empty() || Instant::now() >= deadline {
            return;
        }
        tracing::info!(uid, count = left.len(), "killing an app's leftover processes");
        family::send(&left, Signal::KILL);
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nobody runs as these.
    const FEW: UserPolicy = UserPolicy::PerApp { first: 1_999_999_000, count: 3 };

    #[test]
    fn every_app_has_a_user_of_its_own_and_keeps_it() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Users::open_at(FEW, dir.path().join("users.json"), dir.path().join("claims"));
        let users = open().unwrap();
        let (a, b) = (users.of("a").unwrap(), users.of("b").unwrap());
        assert_ne!(a, b);
        assert_eq!(users.of("a").unwrap(), a);
        drop(users);
        let again = open().unwrap();
        assert_eq!((again.of("b").unwrap(), again.of("a").unwrap()), (b, a));
        again.of("c").unwrap();
        assert!(again.of("d").is_err());
    }

    #[test]
    fn two_nodes_of_a_machine_never_give_two_apps_one_user() {
        let dir = tempfile::tempdir().unwrap();
        let node = |name: &str| {
            Users::open_at(FEW, dir.path().join(name), dir.path().join("claims")).unwrap()
        };
        let (one, two) = (node("one"), node("two"));
        let (a, b) = (one.of("a").unwrap(), two.of("b").unwrap());
        assert_ne!(a, b);
        // Like a child process between fork and exec.
        let _inherited = one.taken.lock().held["a"].lock.try_clone().unwrap();
        // A node that was off may find that its app's user has gone to another.
        drop(one);
        assert_eq!(two.of("c").unwrap(), a);
        let one = node("one");
        assert!(![a, b].contains(&one.of("a").unwrap()));
    }

    #[test]
    fn an_app_gets_its_user_again_once_nothing_runs_as_it() {
        let dir = tempfile::tempdir().unwrap();
        let users = Users::open_at(FEW, dir.path().join("users"), dir.path().join("claims"));
        let users = users.unwrap();
        let (uid, _) = users.of("a").unwrap().unwrap();
        assert_eq!(users.suspend("none"), None);
        assert_eq!(users.suspend("a"), Some(uid));
        let resumed = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                assert_eq!(users.of("a").unwrap(), Some((uid, uid)));
                assert!(resumed.load(std::sync::atomic::Ordering::SeqCst));
            });
            // Others are not kept waiting.
            users.of("b").unwrap();
            resumed.store(true, std::sync::atomic::Ordering::SeqCst);
            users.end("a", uid);
        });
    }

    #[test]
    fn a_small_user_namespace_is_noticed() {
        assert!(is_mapped("         0          0 4294967295\n", 470_999));
        assert!(!is_mapped("         0     100000      65536\n", 470_999));
        assert!(!is_mapped("nonsense", 0));
    }
}
