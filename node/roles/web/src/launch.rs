//! Starting the process of an instance or a run.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use rung_bundle::owners::Ownership;
use rung_cgroups::Owner;
use rung_isolation::{ExecSpec, Hostname, Network, Request, Sandbox};
use rustix::process::Signal;
use tokio::process::Child;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::builtin::Builtin;
use crate::cause::LastWords;
use crate::directories::Receiver;
use crate::environment::{Paths, environment};
use crate::family::Family;
use crate::instance::{InstanceSpec, off_thread, own_files};
use crate::logs::{self, AppLog, LogLine, Source};
use crate::ports::PortLease;
use crate::program::Program;
use crate::retained::handover::mounted;
use crate::role::Shared;
use crate::view::{self, Means, View};
use crate::{container, folders, packages, retained, unsaved, warnings};

/// An image has dozens of layers, whose threads would starve the node if all ran at once.
const MAX_UNPACKING: usize = 2;
/// How long the test command of a release may take.
const TEST: Duration = Duration::from_secs(120);
/// How long a restart waits for another instance to release the data files. It cannot be canceled.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the pipes of a process that is gone are read on. A process that
/// left its session may hold them for ever.
pub(crate) const LAST_WORDS: Duration = Duration::from_secs(1);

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
    /// The result of [`prepare`].
    pub layer_dirs: Vec<PathBuf>,
    pub log: Arc<AppLog>,
    pub last: LastWords,
}

/// What distinguishes one process of an instance or a run from another.
#[derive(Default)]
pub(crate) struct Process {
    /// A shell command, unless there is a `program`.
    pub command: String,
    pub program: Option<Program>,
    pub port: Option<u16>,
    /// The path of a pseudo-terminal, and its `TERM`.
    pub terminal: Option<(PathBuf, String)>,
    /// The build cache.
    pub cache: Option<PathBuf>,
}

/// Fetches and unpacks the layers. Returns their directories.
pub(crate) async fn prepare(
    shared: &Arc<Shared>,
    spec: &InstanceSpec,
) -> Result<Vec<PathBuf>, String> {
    let node = &shared.config.node_name;
    if spec.layers.is_empty() {
        let release = spec.release;
        return Err(format!(
            "release {release} was not built for the platform of {node}; deploy again"
        ));
    }
    if let Some(error) = shared.isolator.container_error().filter(|_| shared.is_container(spec)) {
        return Err(format!("{node} cannot run containers: {error}"));
    }
    let owner = ownership(shared, spec).await?;
    let layers = Vec::from_iter(spec.layers.iter().map(|it| shared.releases.ready(*it, owner)));
    stream::iter(layers).buffered(MAX_UNPACKING).try_collect().await
}

async fn ownership(shared: &Arc<Shared>, spec: &InstanceSpec) -> Result<Ownership, String> {
    Ok(match shared.user_of(&spec.app).await? {
        Some((uid, _)) if shared.is_container(spec) => Ownership::Mapped(uid),
        owner => Ownership::Single(owner),
    })
}

impl Launch {
    /// Starts the process on a fresh port, after the test command of a release
    /// that is new on this node.
    pub async fn run(self) -> Result<Running, String> {
        // Here rather than in `prepare`, which is retried for ever.
        self.check_packages().await?;
        let lease = self.shared.take_port().ok_or("the port range has no free port")?;
        let web = &self.spec.manifest.web;
        if let Some(test) = &web.test
            && !self.shared.has_passed(self.spec.digest)
        {
            self.test(test, Some(lease.port)).await?;
            self.shared.set_passed(self.spec.digest);
        }
        let port = self.spec.takes_requests().then_some(lease);
        let number = port.as_ref().map(|lease| lease.port);
        let program = self.spec.document_root().map(|root| Builtin::Php(root.to_owned()).into());
        let program =
            self.spec.service.as_ref().map(|it| Program::Arguments(it.command.clone())).or(program);
        self.make_folders().await?;
        self.inherit_files().await?;
        let (family, child) = self.start(self.spec.command(), program, number).await?;
        Ok(Running { family, port, child: Some(child) })
    }

    pub async fn check_packages(&self) -> Result<(), String> {
        let Some(build) = &self.spec.manifest.build else { return Ok(()) };
        let node = &self.shared.config.node_name;
        packages::check(&build.packages).await.map_err(|error| format!("{node}: {error}"))
    }

    async fn test(&self, command: &str, port: Option<u16>) -> Result<(), String> {
        self.make_folders().await?;
        let (family, mut child) = self.start(command, None, port).await?;
        let captures = capture(&self.shared, &mut child, &self.spec, &self.log, &self.last);
        let ended = timeout(TEST, child.wait()).await;
        let oom =
            self.report_oom_kills(&family).await.map(|warning| warning + warnings::BEFORE_EXIT);
        family.signal(Signal::KILL);
        family.gone().await;
        let _ = timeout(LAST_WORDS, join_all(captures)).await;
        match ended {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => {
                Err(format!("{}its test command failed: {status}", oom.unwrap_or_default()))
            }
            Ok(Err(error)) => Err(format!("cannot wait for its test command: {error}")),
            Err(_) => {
                let limit = TEST.as_secs();
                Err(format!("its test command did not finish within {limit} s"))
            }
        }
    }

    async fn start(
        &self,
        command: &str,
        program: Option<Program>,
        port: Option<u16>,
    ) -> Result<(Arc<Family>, Child), String> {
        self.spawn(Process { command: command.to_owned(), program, port, ..Process::default() })
            .await
    }

    /// Records this start. A lone instance then gets the data files of the earlier ones, and a
    /// Compose service gets their changes to its mounted files.
    async fn inherit_files(&self) -> Result<(), String> {
        let Self { shared, spec, .. } = self;
        let _ = timeout(PREDECESSOR_TIMEOUT, own_files::await_predecessor(shared, spec)).await;
        let (private, created_ms) = (shared.private_dir(spec.id), unsaved::begin_watching().await);
        let (path, own, layers) = (private.clone(), Arc::clone(spec), self.layer_dirs.clone());
        off_thread(move || retained::begin(&path, &own, layers, created_ms)).await;
        let owner = ownership(shared, spec).await?;
        let result = if spec.service.is_some() {
            let (base, spec) = (shared.config.data_dir.clone(), Arc::clone(spec));
            off_thread(move || Some(mounted::inherit(&base, &spec, &private, owner))).await
        } else {
            own_files::with_lineage(shared, spec, move |it| it.inherit(&private, owner)).await
        };
        result.unwrap_or(Ok(())).map_err(|error| error.to_string())
    }

    /// Starts a process in the folders of the last [`Launch::make_folders`].
    pub async fn spawn(&self, process: Process) -> Result<(Arc<Family>, Child), String> {
        let (shared, spec) = (&self.shared, &self.spec);
        let user = shared.user_of(&spec.app).await?;
        let user_name = shared.users.name_of(&spec.app);
        let (view, paths) = self.view(&user_name, process.cache.as_deref());
        let is_container = shared.is_container(spec);
        let mut env =
            environment(&shared.config, spec, process.port, &paths, &user_name, is_container)
                .map_err(|error| error.to_string())?;
        let (terminal, term) = process.terminal.unzip();
        env.extend(term.map(|term| ("TERM".to_owned(), term)));
        let worker = spec.process.as_deref().filter(|_| view.is_some());
        let worker =
            worker.or(is_container.then_some(if spec.run.is_some() { "run" } else { "web" }));
        let address = shared.config.host;
        let hostname = match spec.service.as_ref().and_then(|it| it.options.hostname.clone()) {
            Some(name) => Some(Hostname { name, address }),
            None => worker.map(|worker| Hostname::new(&spec.app, worker, spec.id, address)),
        };
        let listening = Receiver::listen(spec, user)
            .map_err(|error| format!("its shared directories cannot be prepared: {error}"))?;
        let (mounts, receiver) = listening.unzip();
        // Held until the process is recorded, so that a freeze cannot miss it.
        let volume = crate::volume::attach(self, user).await.map_err(|error| error.to_string())?;
        let (volume, _barrier) = volume.unzip();
        // A node that joined after the deploy was not part of its warning.
        let is_reported = spec.manifest.is_sandboxed() && spec.run.is_none();
        if let Some(error) = shared.isolator.sandbox_error().filter(|_| is_reported) {
            self.note(format!("the sandbox is not enforced: {error}")).await;
        }
        if spec.manifest.container().is_some() && !is_container {
            let why = shared
                .isolator
                .container_error()
                .map_or("deploy again".to_owned(), ToString::to_string);
            self.note(format!("the image does not run as a container: {why}")).await;
        }
        let exec = ExecSpec {
            user,
            dir: paths.app,
            view,
            mounts,
            volume,
            hostname,
            command: process.command,
            program: process.program,
            terminal,
            env,
            open_files: shared.config.open_files,
            entrypoint: spec.manifest.container().map(|it| it.entrypoint.clone()),
            ..ExecSpec::default()
        };
        let request = self.request(exec, process.port).map_err(|error| error.to_string())?;
        let (family, child) =
            shared.isolator.start(request).await.map_err(|error| error.to_string())?;
        if let Some(receiver) = receiver {
            shared.directories.start(receiver, family.pid, Arc::clone(&self.log));
        }
        let family = Arc::new(family);
        let record = {
            let (shared, id, family) = (Arc::clone(shared), spec.id, Family::clone(&family));
            move || shared.sessions.add(id, family)
        };
        tokio::task::spawn_blocking(record)
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)))
            .map_err(|error| format!("its process cannot be recorded: {error}"))?;
        for warning in family.groups().unenforced() {
            self.note(warning).await;
        }
        Ok((family, child))
    }

    /// Selects the isolation of a process.
    fn request(
        &self,
        exec: ExecSpec,
        port: Option<u16>,
    ) -> Result<Request, container::ContainerError> {
        let Self { shared, spec, .. } = self;
        let (web, is_sandboxed) = (&spec.manifest.web, spec.manifest.is_sandboxed());
        let loopback = |port| SocketAddr::new(shared.config.host, port);
        let network = match (spec.manifest.container().filter(|_| shared.is_container(spec)), port)
        {
            (Some(settings), _) => {
                let port = port.map(|assigned| web.port.unwrap_or(assigned));
                Network::Container(Box::new(container::request(shared, spec, settings, port)?))
            }
            (None, Some(port)) if !web.allow_public_listen => {
                Network::Redirected(loopback(port), web.port)
            }
            // Apps on other machines could reach a wildcard address.
            (None, None) if spec.worker().is_some() && is_sandboxed => {
                Network::Redirected(loopback(0), None)
            }
            (None, _) => Network::Node,
        };
        let sandbox = match (is_sandboxed, spec.requires_sandbox) {
            (false, _) if spec.manifest.restricts_callers() => Sandbox::Inbound,
            (false, _) => Sandbox::Off,
            (true, false) => Sandbox::On,
            (true, true) => Sandbox::Required,
        };
        let app = spec.app.clone();
        let owner = if spec.run.is_some() { Owner::Run(app) } else { Owner::App(app) };
        Ok(Request { exec, owner, limits: spec.limits(), sandbox, network })
    }

    /// Writes a line from Rung into the app's log.
    pub async fn note(&self, text: String) {
        let (log, instance) = (Arc::clone(&self.log), self.spec.id);
        let text = self.spec.log_prefix() + &text;
        let line = LogLine { at_ms: logs::now_ms(), instance, source: Source::Rung, text };
        off_thread(move || log.append(vec![line])).await;
    }

    /// Logs and returns a warning if the kernel has killed a process for lack of memory. Call it
    /// before [`Family::gone`].
    pub async fn report_oom_kills(&self, family: &Arc<Family>) -> Option<String> {
        let family = Arc::clone(family);
        let kills = off_thread(move || family.groups().oom_kills()).await?;
        let warning = warnings::out_of_memory(kills.limit, kills.count);
        self.note(warning.clone()).await;
        Some(warning)
    }

    /// A build changes a real copy, whose directories are then packed and cached.
    fn means(&self) -> Means {
        match self.shared.means {
            Means::Overlay if self.spec.is_build() => Means::Copy,
            means => means,
        }
    }

    /// The view to make for the app, and its folders as it sees them.
    fn view(&self, user_name: &str, cache: Option<&Path>) -> (Option<View>, Paths) {
        let (private, means) = (self.shared.private_dir(self.spec.id), self.means());
        let manifest = &self.spec.manifest;
        // A build result contains the path at which it was built.
        let is_built = manifest.build.is_some() || manifest.image.is_some();
        let has_mounts = manifest.volume.is_some() || !self.spec.shared_directories().is_empty();
        if means == Means::Path && !is_built && !has_mounts {
            return (None, Paths { app: private.join("app"), home: private.join("home") });
        }
        let base = &self.shared.config.data_dir;
        let relative = |path: &Path| path.strip_prefix(base).unwrap_or(path).to_owned();
        let layers = self.layer_dirs.iter().filter(|_| means == Means::Overlay);
        let mut layers = layers.map(|layer| relative(layer));
        let view = View {
            base: base.clone(),
            release: layers.next(),
            lower: layers.collect(),
            cache: cache.map(relative),
            user_namespace: means == Means::Path,
            image: manifest.image.is_some(),
            private: relative(&private),
            user_name: user_name.to_owned(),
        };
        let app = manifest.image.as_ref().map_or(view::APP, |image| &image.workdir);
        (Some(view), Paths { app: app.into(), home: view::HOME.into() })
    }

    /// Replaces the private folders with fresh ones.
    pub async fn make_folders(&self) -> Result<(), String> {
        let user = self.shared.user_of(&self.spec.app).await?;
        let private = self.shared.private_dir(self.spec.id);
        let (path, layers, means) = (private.clone(), self.layer_dirs.clone(), self.means());
        let make = move || {
            // A start whose process could not be spawned may have inherited data.
            retained::retire(&path);
            folders::make(&path, &layers, means, user)
        };
        tokio::task::spawn_blocking(make)
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)))
            .map_err(|error| format!("its folder {} cannot be created: {error}", private.display()))
    }
}

/// Copies what a process prints into the log. Each result is ready when one pipe has ended.
pub(crate) fn capture(
    shared: &Shared,
    child: &mut Child,
    spec: &InstanceSpec,
    log: &Arc<AppLog>,
    last: &LastWords,
) -> Vec<oneshot::Receiver<()>> {
    let out = child.stdout.take().map(|pipe| {
        run_capture(
            shared,
            logs::capture(
                pipe,
                Source::Stdout,
                (spec.id, spec.log_prefix()),
                Arc::clone(log),
                last.clone(),
            ),
        )
    });
    let err = child.stderr.take().map(|pipe| {
        run_capture(
            shared,
            logs::capture(
                pipe,
                Source::Stderr,
                (spec.id, spec.log_prefix()),
                Arc::clone(log),
                last.clone(),
            ),
        )
    });
    out.into_iter().chain(err).collect()
}

pub(crate) fn run_capture(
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
