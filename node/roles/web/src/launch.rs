//! Starting the process of an instance.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_bundle::Owner;
use rung_proto::InstanceId;
use rustix::process::Signal;
use tokio::process::Child;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::cause::LastWords;
use crate::exec::ExecSpec;
use crate::family::{self, Family};
use crate::folders;
use crate::hostname::Hostname;
use crate::instance::InstanceSpec;
use crate::logs::{self, AppLog, Source};
use crate::ports::PortLease;
use crate::procfs;
use crate::role::Shared;
use crate::view::{self, Means, View};

/// How long the test command of a release may take.
const TEST: Duration = Duration::from_secs(120);
/// How long the pipes of a process that is gone are read on. A process that
/// left its session may hold them for ever.
pub(crate) const LAST_WORDS: Duration = Duration::from_secs(1);
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A process that runs.
pub(crate) struct Running {
    pub family: Arc<Family>,
    /// None for a worker.
    pub port: Option<PortLease>,
    /// Taken by whoever waits for its end.
    pub child: Option<Child>,
}

/// All that a start needs.
pub(crate) struct Launch {
    pub shared: Arc<Shared>,
    pub spec: Arc<InstanceSpec>,
    /// Of the unpacked release.
    pub dir: PathBuf,
    pub log: Arc<AppLog>,
    pub last: LastWords,
}

impl Launch {
    /// Starts the process on a fresh port, after the test command of a release
    /// that is new on this node.
    pub async fn run(self) -> Result<Running, String> {
        let lease = self.shared.take_port().ok_or("no port of the range is free")?;
        let web = &self.spec.manifest.web;
        if let Some(test) = &web.test
            && !self.shared.has_passed(self.spec.digest)
        {
            self.test(test, Some(lease.port)).await?;
            self.shared.set_passed(self.spec.digest);
        }
        let port = self.spec.process.is_none().then_some(lease);
        let number = port.as_ref().map(|lease| lease.port);
        let (family, child) = self.start(self.spec.command(), number).await?;
        Ok(Running { family, port, child: Some(child) })
    }

    async fn test(&self, command: &str, port: Option<u16>) -> Result<(), String> {
        let (family, mut child) = self.start(command, port).await?;
        let captures = capture(&self.shared, &mut child, self.spec.id, &self.log, &self.last);
        let ended = timeout(TEST, child.wait()).await;
        family.signal(Signal::KILL);
        family.gone().await;
        let _ = timeout(LAST_WORDS, join_all(captures)).await;
        match ended {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(format!("its test command failed: {status}")),
            Ok(Err(error)) => Err(format!("its test command was lost: {error}")),
            Err(_) => {
                let limit = TEST.as_secs();
                Err(format!("its test command did not end within {limit} s"))
            }
        }
    }

    async fn start(
        &self,
        command: &str,
        port: Option<u16>,
    ) -> Result<(Arc<Family>, Child), String> {
        let (shared, spec) = (&self.shared, &self.spec);
        let user = shared.user_of(&spec.app).await?;
        let private = shared.private_dir(spec.id);
        self.make_folders(user, private.clone())
            .await
            .map_err(|error| format!("its folder {} cannot be made: {error}", private.display()))?;
        let user_name = shared.users.name_of(&spec.app);
        let (view, dir, home) = self.view(&private, &user_name);
        let env = environment(shared, spec, port, &home, &user_name);
        let group = shared.cgroups.make();
        let worker = spec.process.as_deref().filter(|_| view.is_some());
        let hostname =
            worker.map(|worker| Hostname::new(&spec.app, worker, spec.id, shared.config.host));
        let exec = ExecSpec {
            parent: std::process::id(),
            user,
            dir,
            view,
            hostname,
            group: group.clone(),
            below_node: rung_sched::is_prioritized(),
            command: command.to_owned(),
            env,
            open_files: shared.config.open_files,
        };
        let child = shared
            .spawner
            .launch(&shared.config.exec_helper, &exec)
            .await
            .map_err(|error| format!("its process cannot be started: {error}"))?;
        let pid = child.id().ok_or("its process ended at once")?;
        let family = Arc::new(Family::new(pid, group, &exec.env));
        let record = {
            let (shared, id, family) = (Arc::clone(shared), spec.id, Family::clone(&family));
            move || shared.sessions.add(id, family)
        };
        tokio::task::spawn_blocking(record)
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)))
            .map_err(|error| format!("its process cannot be recorded: {error}"))?;
        Ok((family, child))
    }

    /// The view to make for the app, and its folder and home as it sees them.
    fn view(&self, private: &Path, user_name: &str) -> (Option<View>, PathBuf, PathBuf) {
        if self.shared.means == Means::Path {
            return (None, private.join("app"), private.join("home"));
        }
        let base = &self.shared.config.data_dir;
        let relative = |path: &Path| path.strip_prefix(base).unwrap_or(path).to_owned();
        let view = View {
            base: base.clone(),
            release: (self.shared.means == Means::Overlay).then(|| relative(&self.dir)),
            private: relative(private),
            user_name: user_name.to_owned(),
        };
        (Some(view), PathBuf::from(view::APP), PathBuf::from(view::HOME))
    }

    async fn make_folders(&self, user: Owner, private: PathBuf) -> io::Result<()> {
        let (release, means) = (self.dir.clone(), self.shared.means);
        tokio::task::spawn_blocking(move || folders::make(&private, &release, means, user))
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)))
    }
}

/// Copies what a process prints into the log. Each result is ready when one pipe has ended.
pub(crate) fn capture(
    shared: &Shared,
    child: &mut Child,
    id: InstanceId,
    log: &Arc<AppLog>,
    last: &LastWords,
) -> Vec<oneshot::Receiver<()>> {
    let out = child.stdout.take().map(|pipe| {
        run_capture(shared, logs::capture(pipe, Source::Stdout, id, Arc::clone(log), last.clone()))
    });
    let err = child.stderr.take().map(|pipe| {
        run_capture(shared, logs::capture(pipe, Source::Stderr, id, Arc::clone(log), last.clone()))
    });
    out.into_iter().chain(err).collect()
}

fn run_capture(
    shared: &Shared,
    copy: impl Future<Output = ()> + Send + 'static,
) -> oneshot::Receiver<()> {
    let (done, ended) = oneshot::channel();
    shared.captures.spawn(async move {
        copy.await;
        let _ = done.send(());
    });
    ended
}

/// The whole environment of a process. What Rung sets cannot be overridden.
fn environment(
    shared: &Shared,
    spec: &InstanceSpec,
    port: Option<u16>,
    home: &Path,
    user_name: &str,
) -> BTreeMap<String, String> {
    let config = &shared.config;
    let defaults = [
        ("PATH", DEFAULT_PATH.to_owned()),
        ("HOME", home.display().to_string()),
        ("TMPDIR", home.join("tmp").display().to_string()),
        ("LANG", "C.UTF-8".to_owned()),
        ("USER", user_name.to_owned()),
        ("LOGNAME", user_name.to_owned()),
    ];
    let mut env = BTreeMap::from(defaults.map(|(name, value)| (name.to_owned(), value)));
    env.extend(spec.manifest.env.clone());
    env.extend(spec.env.clone());
    let ours = [
        ("RUNG_NODE", config.node_name.clone()),
        ("RUNG_DC", config.dc.clone()),
        ("RUNG_APP", spec.app.clone()),
        ("RUNG_RELEASE", spec.release.to_string()),
        ("RUNG_INSTANCE", spec.id.to_string()),
        (family::MARK, procfs::unique_id()),
    ];
    env.extend(ours.map(|(name, value)| (name.to_owned(), value)));
    if let Some(port) = port {
        env.insert("PORT".to_owned(), port.to_string());
        env.insert("HOST".to_owned(), config.host.to_string());
    }
    env
}
