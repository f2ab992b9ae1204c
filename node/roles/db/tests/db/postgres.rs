//! A real PostgreSQL server to compare with, and its client programs.

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::client::Client;
use crate::cluster::PASSWORD;

/// Runs one of PostgreSQL's programs, which must succeed without a warning.
#[track_caller]
pub fn run(command: &mut Command, input: &[u8]) -> Vec<u8> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let output = std::thread::scope(|scope| {
        // A program that stops reading reports why.
        scope.spawn(move || stdin.write_all(input));
        child.wait_with_output().unwrap()
    });
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{command:?}: {errors}");
    output.stdout
}

pub fn program(name: &str) -> PathBuf {
    rung_postgres::installed().first().expect("PostgreSQL is installed").program(name)
}

/// A PostgreSQL server that listens on loopback, with its data in a temporary directory.
pub struct Postgres {
    pub address: SocketAddr,
    dir: tempfile::TempDir,
}

impl Postgres {
    pub fn start() -> Self {
        let mut server =
            Self { address: ([127, 0, 0, 1], 0).into(), dir: tempfile::tempdir().unwrap() };
        if server.dir.path().metadata().unwrap().uid() == 0 {
            // PostgreSQL does not run as root.
            run(Command::new("chown").arg("postgres:").arg(server.dir.path()), b"");
        }
        std::fs::write(server.dir.path().join("password"), PASSWORD).unwrap();
        let options = "-D data -U app -A scram-sha-256 --pwfile password -N -E UTF8 --no-locale";
        run(server.command("initdb").args(options.split(' ')).arg("--auth-local=trust"), b"");
        // Another process can take the port before the server binds it.
        for _ in 0..5 {
            server.address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
            let settings = format!("-h 127.0.0.1 -p {} -k . -F -c jit=off", server.address.port());
            let start = ["start", "-D", "data", "-l", "log", "-o", &settings];
            if server.command("pg_ctl").args(start).output().unwrap().status.success() {
                return server;
            }
        }
        panic!(
            "PostgreSQL did not start: {:?}",
            std::fs::read_to_string(server.dir.path().join("log"))
        );
    }

    fn command(&self, name: &str) -> Command {
        let owner = self.dir.path().metadata().unwrap();
        let mut command = Command::new(program(name));
        command.current_dir(self.dir.path()).uid(owner.uid()).gid(owner.gid());
        command
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.path().join(format!("data/.s.PGSQL.{}", self.address.port()))
    }

    pub fn client(&self, database: &str) -> Client {
        Client::connect(self.address, "app", PASSWORD, &[("database", database)]).unwrap()
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = self.command("pg_ctl").args(["stop", "-D", "data", "-m", "immediate"]).output();
    }
}
