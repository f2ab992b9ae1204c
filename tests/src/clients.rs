//! Clients of databases that others wrote, as `scripts/test.sh` installs them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rung_api::{CacheUrl, DatabaseUrl};

use crate::cluster::{Cluster, SOON};
use crate::process::{Run, run};
use crate::wait::until;

/// They send hundreds of statements, to a cluster on the same processors.
const PATIENCE: Duration = Duration::from_secs(150);
const ATTEMPTS: u32 = 3;

/// What is in `target/test-clients`.
pub fn installed(path: &str) -> PathBuf {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..");
    root.join("target/test-clients").join(path)
}

/// Why the clients cannot be run here, if so.
pub fn missing() -> Option<&'static str> {
    let there = ["python/bin/python", "node/node_modules/pg"].iter().all(|p| installed(p).exists());
    (!there).then_some("the clients are not installed; scripts/test.sh does it")
}

/// Where Debian puts pgjdbc.
const PGJDBC: &str = "/usr/share/java/postgresql.jar";

/// Why clients in Java cannot be run here, if so.
pub fn missing_java() -> Option<&'static str> {
    // A compiler is needed as well, for programs of one file.
    let there =
        Path::new(PGJDBC).exists() && Command::new("javac").arg("-version").output().is_ok();
    (!there).then_some("there is no JDK or no pgjdbc; scripts/test.sh installs them")
}

/// A Python that has psycopg, SQLAlchemy and Django.
pub fn python() -> PathBuf {
    installed("python/bin/python")
}

impl Cluster {
    /// Where programs on a node find a database.
    ///
    /// # Panics
    /// When the node does not tell.
    #[track_caller]
    pub fn url(&self, node: &str, database: &str) -> String {
        until("the node knows the database's URL", SOON, || {
            let asked = self.ctl_of(node, &["db", "url", database, "-o", "json"]);
            serde_json::from_str::<DatabaseUrl>(&asked.stdout).ok().map(|known| known.url)
        })
    }

    /// Where programs of an app find its cache on a node.
    #[track_caller]
    pub fn cache_url(&self, node: &str, app: &str) -> String {
        until("the node knows the URL of the cache", SOON, || {
            let asked = self.ctl_of(node, &["cache", "url", app, "-o", "json"]);
            serde_json::from_str::<CacheUrl>(&asked.stdout).ok().map(|known| known.url)
        })
    }

    /// Creates a database, and gives its primary and a node that is not.
    #[track_caller]
    pub fn database_with_others(&self, database: &str) -> (String, String) {
        self.database_on_with_others("embedded", database)
    }

    /// The same, on an engine of one's choice.
    #[track_caller]
    pub fn database_on_with_others(&self, engine: &str, database: &str) -> (String, String) {
        self.ctl(&["db", "create", database, "--engine", engine]).expect(0);
        self.wait_serving(database, 2);
        let primary = self.primary(database, &[]);
        let other = self.running().into_iter().find(|node| *node != primary);
        (primary, other.expect("another node"))
    }

    /// Runs one of the programs of `tests/clients` on a new database of either engine, as
    /// a program on a node that is not its primary, and expects it to say this.
    ///
    /// # Panics
    /// When it fails.
    #[track_caller]
    pub fn run_client(&self, script: &str, says: &str) {
        for engine in ["embedded", "postgres"] {
            self.run_client_on(engine, script).saying(says);
        }
    }

    /// Runs one of them on a database that is there, as a program on a node.
    #[track_caller]
    pub fn run_client_at(&self, node: &str, database: &str, script: &str) -> Run {
        run_on_database(&self.url(node, database), script)
    }

    /// Runs it again if the primary changed by itself, as it may on a busy machine, and
    /// that ended it.
    #[track_caller]
    fn run_client_on(&self, engine: &str, script: &str) -> Run {
        let name = script.split(['_', '.']).next().expect("a name").to_lowercase();
        for attempt in 1..=ATTEMPTS {
            let database = format!("{name}-{engine}-{attempt}");
            let (primary, other) = self.database_on_with_others(engine, &database);
            let mut command = client(script);
            command.env("DATABASE_URL", self.url(&other, &database)).env("ENGINE", engine);
            let ended = run(&mut command, PATIENCE);
            println!("{engine}: {}", ended.stdout.trim());
            if ended.code == 0 || self.primary(&database, &[]) == primary {
                return ended.expect(0);
            }
            println!("{script}: {primary} was no longer the primary\n{}", ended.stderr);
        }
        panic!("{script}: the primary changed by itself {ATTEMPTS} times");
    }
}

/// Runs a program of `tests/clients` with this `DATABASE_URL`, and expects it to succeed.
#[track_caller]
pub fn run_on_database(url: &str, script: &str) -> Run {
    run(client(script).env("DATABASE_URL", url), PATIENCE).expect(0)
}

/// Runs one of them with the cache that this is the URL of.
///
/// # Panics
/// When it fails.
#[track_caller]
pub fn run_on_cache(url: &str, script: &str) -> Run {
    run(client(script).env("CACHE_URL", url), PATIENCE).expect(0)
}

/// Runs one of them with the `NAME=value` lines of `ctl files env`, and without the AWS
/// configuration of the machine.
///
/// # Panics
/// When it fails.
#[track_caller]
pub fn run_on_bucket(variables: &str, script: &str) -> Run {
    let mut command = client(script);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("AWS_") {
            command.env_remove(name);
        }
    }
    command.env("AWS_CONFIG_FILE", "/dev/null").env("AWS_EC2_METADATA_DISABLED", "true");
    command.envs(variables.lines().filter_map(|line| line.split_once('=')));
    run(&mut command, PATIENCE).expect(0)
}

/// One of the programs of `tests/clients`.
pub fn client(script: &str) -> Command {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("clients").join(script);
    let mut command = match path.extension().and_then(|extension| extension.to_str()) {
        Some("js") => Command::new("node"),
        Some("rb") => Command::new("ruby"),
        Some("java") => {
            let mut java = Command::new("java");
            java.args(["-cp", PGJDBC]);
            java
        }
        _ => Command::new(python()),
    };
    command.arg(path).env("NODE_CLIENTS", installed("node")).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}
