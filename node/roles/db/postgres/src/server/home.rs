//! The files of one copy.
//!
//! Its directory and its configuration belong to the node; `data/`, `run/` and `link/` to the
//! server's user, and nobody else may enter them. So what the server can do to its own files
//! leads the node nowhere else.

mod sizes;
mod truncations;

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rung_proto::NodeId;
use rung_system::durable;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use tokio::net::UnixListener;

use crate::server::account::{Account, account, closed_above, give};
use crate::server::place::Place;
use crate::server::settings::{Room, conninfo, machine_memory, settings};
use crate::{Problem, SUPERUSER};

/// The longest path of a socket, in bytes.
const MAX_SOCKET: usize = 107;
/// What PostgreSQL calls the socket of the port that is set.
const SOCKET: &str = ".s.PGSQL.5432";
/// What a server needs to start, in bytes: some segments of its log.
const ROOM: u64 = 128 << 20;
/// The server stays a standby while this file is in its data.
const STANDBY: &str = "standby.signal";
/// Exists from the start of a rewind until the data is consistent. It contains
/// `floor TIMELINE POSITION`, and after `pg_rewind` a second line with the term whose WAL is needed.
/// Rung 0.4 writes only the term then, and rebuilds a replica whose file has both.
const JOINING: &str = "joining";
/// The term before which the copy takes nothing.
const PROMISE: &str = "promise";
/// The node's last reversion when the data directory was created.
const REVERSION: &str = "reversion";
/// Exists from the detection of a damaged page until a rebuild or a clean scrub.
const DAMAGED: &str = "damaged";

/// The directory of a copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Home(PathBuf);

impl Home {
    pub fn new(path: PathBuf) -> Self {
        Self(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The database's own directory.
    pub fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    /// Where that is made, before it is whole.
    fn unfinished(&self) -> PathBuf {
        self.0.join("data.new")
    }

    /// Where the server's socket is.
    pub(crate) fn run(&self) -> PathBuf {
        self.0.join("run")
    }

    /// Where the gate's socket is.
    pub(crate) fn link(&self) -> PathBuf {
        self.0.join("link")
    }

    /// Where the server takes connections.
    pub fn socket(&self) -> PathBuf {
        self.run().join(SOCKET)
    }

    pub(crate) fn configuration(&self) -> PathBuf {
        self.0.join("postgresql.conf")
    }

    /// How a program comes through the gate.
    pub(crate) fn conninfo(&self) -> String {
        format!("{} user={SUPERUSER} sslmode=disable gssencmode=disable", conninfo(&self.link()))
    }

    /// Whether there is a database.
    pub fn has_data(&self) -> bool {
        self.data().join("PG_VERSION").exists()
    }

    /// Why there is none where there should be.
    pub(crate) fn lost(&self, database: &str) -> Problem {
        Problem::Damaged(format!(
            "the files of {database} are missing from {}; restore that directory, or a backup",
            self.0.display()
        ))
    }

    /// The major version that the data is of.
    ///
    /// # Errors
    /// When there is no data directory, or it is damaged.
    pub fn major(&self) -> Result<u32, Problem> {
        let path = self.data().join("PG_VERSION");
        let text = fs::read_to_string(&path).map_err(|error| Problem::io(path.display(), error))?;
        text.trim().parse().map_err(|_| Problem::Damaged(format!("{} is damaged", path.display())))
    }

    fn failed(&self) -> impl Fn(io::Error) -> Problem + use<> {
        let path = self.0.display().to_string();
        move |error| Problem::io(&path, error)
    }

    /// Makes the directories.
    pub(crate) fn prepare(&self) -> Result<(), Problem> {
        let (account, failed) = (account()?, self.failed());
        let socket = self.link().join(SOCKET);
        if socket.as_os_str().len() > MAX_SOCKET {
            return Err(Problem::Machine(format!(
                "the path of the data directory is too long for PostgreSQL: {} has more than \
                 {MAX_SOCKET} bytes",
                socket.display()
            )));
        }
        DirBuilder::new().recursive(true).mode(0o711).create(&self.0).map_err(&failed)?;
        if account.is_some()
            && let Some(closed) = closed_above(&self.data())
        {
            return Err(Problem::Machine(format!(
                "the PostgreSQL user cannot traverse {}; chmod o+x it, or start the node with \
                 another --data",
                closed.display()
            )));
        }
        for path in [self.run(), self.link()] {
            make_for(&path, account).map_err(&failed)?;
        }
        self.write("hba.conf", crate::server::access::hba())?;
        self.write("ident.conf", crate::server::access::ident())
    }

    /// Writes what the server is told: who it is, and whom its commits wait for.
    pub(crate) fn configure(&self, me: NodeId, synchronous: &str) -> Result<(), Problem> {
        let room = Room { memory: machine_memory(), free_disk: self.free_disk() };
        let text = settings(&self.0, &self.conninfo(), me, synchronous, room);
        self.write("postgresql.conf", text)
    }

    /// Whether commits on a server that starts now wait for other copies.
    pub(crate) fn commits_wait(&self) -> bool {
        let text = fs::read_to_string(self.configuration());
        text.is_ok_and(|text| !text.contains("synchronous_standby_names = ''\n"))
    }

    /// Replaces a file that the server may read.
    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<(), Problem> {
        let (path, new) = (self.0.join(name), self.0.join(format!("{name}.new")));
        let written = || {
            let mut file = File::create(&new)?;
            file.set_permissions(Permissions::from_mode(0o644))?;
            file.write_all(content.as_ref())?;
            durable::commit(&file, &new, &path)
        };
        written().map_err(self.failed())
    }

    /// The socket of the gate. The copy's programs may come there, and nobody else.
    pub(crate) fn listen(&self) -> Result<UnixListener, Problem> {
        self.prepare()?;
        self.listen_as(SOCKET)
    }

    /// Binds a socket that only the server's user can reach.
    pub(crate) fn listen_as(&self, name: &str) -> Result<UnixListener, Problem> {
        let (account, path) = (account()?, self.link().join(name));
        let listen = || {
            remove(&path)?;
            let listener = UnixListener::bind(&path)?;
            give(&path, account)?;
            Ok(listener)
        };
        listen().map_err(self.failed())
    }

    /// An empty directory for a database that is being made.
    pub(crate) fn begin(&self, account: Option<Account>) -> Result<PathBuf, Problem> {
        let path = self.unfinished();
        let begun = remove_all(&path).and_then(|()| make_for(&path, account));
        begun.map_err(self.failed()).map(|()| path)
    }

    /// The database is whole, and takes the place of a former one.
    pub(crate) fn finish(&self) -> Result<(), Problem> {
        let finished = || {
            remove_all(&self.0.join(sizes::SAMPLES))?;
            // The exchange leaves a complete data directory after a crash at any point.
            match renameat_with(CWD, self.unfinished(), CWD, self.data(), RenameFlags::EXCHANGE) {
                // There is no former one, or the file system cannot exchange.
                Err(Errno::NOENT | Errno::INVAL | Errno::NOSYS) => {
                    remove_all(&self.data())?;
                    fs::rename(self.unfinished(), self.data())?;
                }
                exchanged => exchanged?,
            }
            durable::sync_dir(&self.0)?;
            remove(&self.0.join(JOINING))?;
            remove(&self.0.join(DAMAGED))?;
            remove(&self.0.join(sizes::TRUNCATED))?;
            durable::sync_dir(&self.0)?;
            remove_all(&self.unfinished())
        };
        finished().map_err(self.failed())
    }

    /// From now on the data is no database. It held no acknowledged commit beyond `floor`.
    pub(crate) fn begin_rewind(&self, floor: Place) -> Result<(), Problem> {
        remove_all(&self.0.join(sizes::SAMPLES)).map_err(self.failed())?;
        self.write(JOINING, format!("floor {} {}", floor.timeline, floor.position))
    }

    /// The floor of a replica that has not been consistent since its rewind began.
    pub(crate) fn rewind_floor(&self) -> Option<Place> {
        let text = fs::read_to_string(self.0.join(JOINING)).ok()?;
        let (timeline, position) = text.lines().next()?.strip_prefix("floor ")?.split_once(' ')?;
        Some(Place { timeline: timeline.parse().ok()?, position: position.parse().ok()? })
    }

    /// It is one again with the log of that term.
    pub(crate) fn end_rewind(&self, floor: Place, term: u64) -> Result<(), Problem> {
        self.be_standby()?;
        self.write(JOINING, format!("floor {} {}\n{term}", floor.timeline, floor.position))
    }

    /// Durably withdraws the floor, after which the replica may confirm commits.
    pub(crate) fn has_joined(&self) -> Result<(), Problem> {
        let removed = remove(&self.0.join(JOINING));
        removed.and_then(|()| durable::sync_dir(&self.0)).map_err(self.failed())
    }

    /// The term whose log makes a database of the data; 0 if it is beyond that.
    pub(crate) fn joins(&self) -> Option<u64> {
        let text = fs::read_to_string(self.0.join(JOINING)).ok()?;
        Some(text.lines().last().and_then(|term| term.parse().ok()).unwrap_or(0))
    }

    /// Whether there is room for a server to go on. One that ends without any may do so only
    /// for that.
    pub(crate) fn has_room(&self) -> bool {
        self.free_disk() > ROOM
    }

    pub(crate) fn free_disk(&self) -> u64 {
        let disk = rustix::fs::statvfs(self.path());
        disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Whether this data directory is known to have a damaged page or a truncated file.
    pub(crate) fn is_damaged(&self) -> bool {
        self.0.join(DAMAGED).exists() || self.is_truncated()
    }

    pub(crate) fn is_truncated(&self) -> bool {
        self.0.join(sizes::TRUNCATED).exists()
    }

    pub(crate) fn set_damaged(&self, is_damaged: bool) -> Result<(), Problem> {
        match is_damaged {
            true => self.write(DAMAGED, ""),
            false => remove(&self.0.join(DAMAGED)).map_err(self.failed()),
        }
    }

    /// Whether there is a whole database.
    pub fn is_whole(&self) -> bool {
        self.has_data() && self.joins().is_none()
    }

    /// Whether the server would start as a standby.
    pub(crate) fn is_standby(&self) -> bool {
        self.data().join(STANDBY).exists()
    }

    pub(crate) fn be_standby(&self) -> Result<(), Problem> {
        match self.is_standby() {
            true => Ok(()),
            false => self.put(STANDBY, ""),
        }
    }

    pub(crate) fn be_primary(&self) -> Result<(), Problem> {
        remove(&self.data().join(STANDBY)).map_err(self.failed())
    }

    /// Puts a file into the data, as the server's own. The directory is not the node's, so
    /// nothing that stands there already is written through.
    pub(crate) fn put(&self, name: &str, text: &str) -> Result<(), Problem> {
        let (account, path) = (account()?, self.data().join(name));
        let new = self.data().join("rung.new");
        let put = || {
            remove(&new)?;
            let mut file = OpenOptions::new().write(true).create_new(true).open(&new)?;
            file.set_permissions(Permissions::from_mode(0o600))?;
            if let Some(Account { uid, gid }) = account {
                fchown(&file, Some(uid), Some(gid))?;
            }
            file.write_all(text.as_bytes())?;
            durable::commit(&file, &new, &path)
        };
        put().map_err(self.failed())
    }

    /// The term before which this copy takes nothing.
    pub(crate) fn promise(&self) -> Result<u64, Problem> {
        let path = self.0.join(PROMISE);
        match fs::read_to_string(&path) {
            Ok(text) => text
                .trim()
                .parse()
                .map_err(|_| Problem::Damaged(format!("{} is damaged", path.display()))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(Problem::io(path.display(), error)),
        }
    }

    /// Promises to take nothing before a term. It is on the disk when this returns.
    pub(crate) fn keep_promise(&self, term: u64) -> Result<(), Problem> {
        match self.promise()? >= term {
            true => Ok(()),
            false => self.write(PROMISE, term.to_string()),
        }
    }

    /// For a stale replica, which may have forgotten its promise anyway.
    pub(crate) fn reset_damaged_promise(&self) -> Result<(), Problem> {
        self.promise().map(drop).or_else(|_| self.write(PROMISE, "0"))
    }

    /// Whether the data directory predates the node's last reversion.
    pub(crate) fn is_stale(&self, reversion: Option<u64>) -> bool {
        reversion.is_some_and(|id| {
            fs::read_to_string(self.0.join(REVERSION)).ok() != Some(id.to_string())
        })
    }

    /// Records that the data directory has everything that this reversion lost.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn mark_current(&self, reversion: Option<u64>) -> Result<(), Problem> {
        let Some(id) = reversion else { return Ok(()) };
        self.prepare()?;
        self.write(REVERSION, id.to_string())
    }

    /// Moves the data directory beside the replica's own, where nothing deletes it.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn set_aside(&self, term: u64) -> Result<PathBuf, Problem> {
        let aside = self.0.with_extension(format!("diverged-{term}"));
        fs::rename(self.data(), &aside).map_err(self.failed()).map(|()| aside)
    }

    /// Removes everything.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn remove(&self) -> io::Result<()> {
        remove_all(&self.0)
    }
}

/// A directory that only the account may enter.
pub(crate) fn make_for(path: &Path, account: Option<Account>) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    give(path, account)
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

pub(crate) fn remove_all(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_no_socket_can_have_is_refused_before_anything_is_made() {
        let top = tempfile::tempdir().unwrap();
        let home = Home::new(top.path().join("x".repeat(100)));
        assert!(home.prepare().unwrap_err().to_string().contains("too long"));
        assert!(!home.path().exists());
    }

    #[test]
    fn a_database_is_there_once_it_is_whole() {
        let top = tempfile::tempdir().unwrap();
        let home = Home::new(top.path().join("1"));
        fs::create_dir(home.path()).unwrap();
        for content in ["half", "15\n"] {
            let data = home.begin(None).unwrap();
            assert_eq!(fs::read_dir(&data).unwrap().count(), 0, "what was begun is gone");
            fs::write(data.join("PG_VERSION"), content).unwrap();
            assert!(!home.has_data());
        }
        let floor = Place { timeline: 2, position: 9 };
        home.begin_rewind(floor).unwrap();
        assert_eq!((home.joins(), home.rewind_floor()), (Some(0), Some(floor)));
        home.finish().unwrap();
        assert!(home.is_whole());
        home.end_rewind(floor, 3).unwrap();
        assert_eq!((home.joins(), home.rewind_floor()), (Some(3), Some(floor)));
        home.write(JOINING, "3").unwrap();
        assert!(home.joins() == Some(3) && !home.is_whole() && home.rewind_floor().is_none());
        home.has_joined().unwrap();
        assert!(home.is_whole());
        assert_eq!(home.major(), Ok(15));
        home.be_standby().unwrap();
        home.be_standby().unwrap();
        assert!(home.is_standby());
        home.be_primary().unwrap();
        assert!(!home.is_standby());
        home.remove().unwrap();
        home.remove().unwrap();
        assert!(!home.path().exists());
    }

    #[test]
    fn a_promise_only_rises_and_a_damaged_one_is_none() {
        let top = tempfile::tempdir().unwrap();
        let home = Home::new(top.path().to_owned());
        assert_eq!(home.promise(), Ok(0));
        for (given, kept) in [(3, 3), (2, 3), (4, 4)] {
            home.keep_promise(given).unwrap();
            assert_eq!(home.promise(), Ok(kept));
        }
        fs::write(top.path().join(PROMISE), "4x").unwrap();
        assert!(home.promise().is_err() && home.keep_promise(5).is_err());
    }
}
