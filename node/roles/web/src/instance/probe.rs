//! What an instance observes of its processes: health, exit, and open requests.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_api::page::PageResult;
use rung_bundle::Manifest;
use rung_isolation::{Container, HookError};
use tokio::process::Child;

use super::listeners::Listeners;
use super::resources::LimitEvents;
use super::{InstanceSpec, off_thread};
use crate::family::Family;
use crate::gate::Gate;
use crate::health::{Client, Unhealthy};
use crate::health_check::{HealthCheck, HealthError, MIN_TIMEOUT};
use crate::home_page::{HomePageError, Visitor};
use crate::lifecycle::Event;
use crate::procfs::ListenerError;
use crate::{StartContext, disk, procfs};

/// How long load balancers wait for a response head by default.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a health check failed. The text becomes the instance's `problem`.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckError {
    #[error(transparent)]
    Health(HealthError),
    #[error("{0}")]
    Listener(ListenerError),
    #[error("{0}; fix the app, or {1}")]
    HomePage(HomePageError, &'static str),
    #[error("{0}")]
    Container(String),
    #[error(
        "warning: the server listens only on loopback, so visitors reach it through a relay and \
         appear to be local; make it listen on 0.0.0.0"
    )]
    Relayed,
    /// It is filling the disk, and is killed at once.
    #[error("{0}")]
    DiskUsage(String),
}

impl CheckError {
    fn is_timeout(&self) -> bool {
        matches!(self, Self::Health(HealthError::Unhealthy(Unhealthy::Timeout(..))))
    }

    /// The event for the lifecycle. `hook_error` is why the node does not redirect listeners.
    pub fn into_event(self, hook_error: Option<&HookError>) -> Event {
        let explain = |problem: &ListenerError| match hook_error {
            Some(cause) => format!(
                "{problem}. This node cannot redirect 0.0.0.0 or `[web] port`, because {cause}. \
                 Here an app must use $PORT, and needs allow_public_listen unless it uses $HOST"
            ),
            None => problem.to_string(),
        };
        match &self {
            Self::Listener(problem @ ListenerError::Forbidden { .. }) => {
                Event::ForbiddenListener(explain(problem))
            }
            Self::Listener(problem @ ListenerError::Elsewhere { .. }) => {
                Event::WrongAddress(explain(problem))
            }
            Self::HomePage(error, _) if !matches!(error, HomePageError::NoResponse(_)) => {
                Event::WrongAddress(self.to_string())
            }
            // The other statuses may come from an app that is still starting.
            Self::Health(HealthError::Variables { status: 500, .. }) => {
                Event::WrongAddress(self.to_string())
            }
            Self::Health(HealthError::Unhealthy(Unhealthy::Status { status: 500, .. })) => {
                Event::InternalError(self.to_string())
            }
            _ => Event::Checked(Err(self.to_string())),
        }
    }
}

/// One health check.
pub(super) struct Check {
    pub spec: Arc<InstanceSpec>,
    pub family: Arc<Family>,
    /// `None` for a worker.
    pub address: Option<SocketAddr>,
    pub is_serving: bool,
    pub gate: Arc<Gate>,
    /// The release's layers, if the home page is requested too.
    pub home_page: Option<Vec<PathBuf>>,
    /// Empty while it serves.
    pub context: StartContext,
    /// Whether to inspect its listeners and its disk usage too.
    pub inspect: bool,
    pub listeners: Arc<Listeners>,
    pub private_dir: PathBuf,
    /// The layers that were copied into `private_dir`, where there is no overlay.
    pub copied_layers: Option<Vec<PathBuf>>,
}

impl Check {
    pub async fn run(self, check: &mut HealthCheck) -> Result<(), CheckError> {
        let Self { spec, family, listeners, private_dir, copied_layers, .. } = self;
        if self.inspect {
            let private_dir = private_dir.clone();
            let usage = move || disk::check(&private_dir, &copied_layers.unwrap_or_default()).err();
            if let Some(problem) = off_thread(usage).await {
                return Err(CheckError::DiskUsage(problem));
            }
        }
        if let Some(container) = family.container.clone() {
            // A relay accepts connections even if the server has closed its port.
            let port =
                self.address.filter(|_| self.inspect).map(|it| container.link.server_port(it));
            let may_relay = spec.service.is_none();
            off_thread(move || check_container(&container, port, may_relay).err())
                .await
                .map_or(Ok(()), Err)?;
        }
        let Some(address) = self.address else { return Ok(()) };
        let is_container = family.container.is_some();
        let web = &spec.manifest.web;
        let public = web.allow_public_listen;
        let own_sockets = move || procfs::socket_inodes(&family.processes());
        let (before, timeout) =
            (self.gate.activity(), web.idle_timeout().unwrap_or(REQUEST_TIMEOUT));
        let is_busy = || self.gate.is_busy(before, timeout, Instant::now());
        let StartContext { stored_page, is_urgent, predecessors } = self.context;
        let health = match check
            .run(address, &spec.manifest, stored_page, is_urgent)
            .await
            .map_err(CheckError::Health)
        {
            // The check waited behind requests, so the instance is busy, not hung.
            Err(error) if error.is_timeout() && is_busy() => Ok(()),
            health => health,
        };
        if health.is_ok()
            && let Some(layers) = &self.home_page
        {
            let was_always_silent = check.page().is_some_and(|it| {
                it.result == PageResult::Silent
                    && (spec.is_first_release || it.before == Some(it.result))
            });
            check_home_page(address, &spec, layers, was_always_silent).await?;
            // The app may have finished loading meanwhile.
            check.retry_silent_page(Client::new(address, &spec.manifest), MIN_TIMEOUT).await;
        }
        if let Some(predecessors) = predecessors.filter(|_| health.is_ok()) {
            let comparison = check.compare(address, &spec.manifest, stored_page, predecessors);
            Box::pin(comparison).await.map_err(CheckError::Health)?;
        }
        match health {
            _ if is_container => health,
            Ok(()) if self.inspect => {
                let error =
                    off_thread(move || listeners.check(own_sockets(), address, public).err());
                error.await.map(CheckError::Listener).map_or(Ok(()), Err)
            }
            Ok(()) => Ok(()),
            Err(problem) if self.is_serving => Err(problem),
            Err(problem) => {
                let elsewhere = off_thread(move || {
                    let own = own_sockets();
                    procfs::listens_elsewhere(&procfs::listeners(), &own, address)
                });
                Err(elsewhere.await.map_or(problem, CheckError::Listener))
            }
        }
    }
}

/// Blocks.
fn check_container(
    container: &Container,
    port: Option<u16>,
    may_relay: bool,
) -> Result<(), CheckError> {
    match port.map(|port| crate::container::locate_server(&container.link, port, may_relay)) {
        // The next check uses the relay's address.
        Some(Ok(true)) => Err(CheckError::Relayed),
        Some(Err(error)) => Err(CheckError::Container(error.to_string())),
        _ => container.health_problem().map(CheckError::Container).map_or(Ok(()), Err),
    }
}

async fn check_home_page(
    address: SocketAddr,
    spec: &InstanceSpec,
    layers: &[PathBuf],
    is_silent: bool,
) -> Result<(), CheckError> {
    let manifest: &Manifest = &spec.manifest;
    let is_named = manifest.checked_page().is_some();
    if (manifest.web.health.is_some() || manifest.web.port_check || is_silent) && !is_named
        || manifest.web.is_h2c()
        || manifest.domain.is_empty()
    {
        return Ok(());
    }
    let advice = if is_named {
        "change or remove `[release] page`"
    } else {
        "name another path in `[web] health`"
    };
    let visitor = Visitor { address, manifest, layers };
    Box::pin(visitor.check(spec.is_first_release))
        .await
        .map_err(|error| CheckError::HomePage(error, advice))
}

/// Waits for the first process to exit, and describes how it did.
pub(super) async fn exit(mut child: Child, family: Arc<Family>) -> super::Outcome {
    let (pid, status) = (family.pid, child.wait().await);
    let events = off_thread({
        let family = Arc::clone(&family);
        move || LimitEvents::read(&family)
    })
    .await;
    let succeeded = status.as_ref().is_ok_and(|status| status.success());
    let is_clean = succeeded && !off_thread(move || family.runs()).await;
    let how = match status {
        Ok(_) if succeeded && !is_clean => format!(
            "process {pid} exited and left others in the background; the command must stay in the \
             foreground (no `&`, no --daemon)"
        ),
        Ok(status) => format!("process {pid} exited: {status}"),
        Err(error) => format!("cannot wait for process {pid}: {error}"),
    };
    super::Outcome::Exited { how, is_clean, events }
}

/// Waits until there is no stream from the mesh and no direct connection, which balancers on
/// this node use.
pub(super) async fn idle(
    gate: Arc<Gate>,
    address: Option<SocketAddr>,
    container: Option<Arc<Container>>,
) {
    let is_open = move |socket: &procfs::Socket| {
        Some(socket.local) == address && socket.state == procfs::ESTABLISHED
    };
    let mut pause = Duration::from_millis(10);
    loop {
        gate.empty().await;
        let container = container.clone();
        let sockets = move || container.map_or_else(procfs::sockets, |it| it.link.sockets());
        if address.is_none() || !off_thread(move || sockets().iter().any(is_open)).await {
            return;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(Duration::from_millis(200));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_port_names_the_settings_that_help_on_this_node() {
        let problem = |hook_error| {
            let (found, expected) = ("0.0.0.0:80".to_owned(), ([127, 0, 0, 1], 20_000).into());
            let error = CheckError::Listener(ListenerError::Elsewhere { found, expected });
            let Event::WrongAddress(problem) = error.into_event(hook_error) else { panic!() };
            ["`[web] port`", "allow_public_listen"].map(|key| problem.contains(key))
        };
        assert_eq!(problem(None), [true, false]);
        assert_eq!(problem(Some(&HookError::NoCgroup)), [true, true]);
    }
}
