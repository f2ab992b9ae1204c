//! The network of a container.
//!
//! `pasta` carries outbound traffic. The published port and the stores use a relay instead, because
//! `pasta` reaches only 127.0.0.1 of the node's loopback addresses, and needs a default route.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rung_bundle::manifest::{Container, UrlPart};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::{Spec, namespaces};
use crate::cgroups::Groups;
use crate::{InstanceSpec, bind_hook};

/// The variables in which roles provide their addresses.
const STORES: [&str; 6] =
    ["CACHE_URL", "CDN_URL", "DATABASE_URL", "FILES_LOCAL_ENDPOINT", "QUEUE_URL", "REDIS_URL"];
/// With addresses from RFC 7335, which no real network uses, the node's own remains reachable.
const PASTA_OPTIONS: &str = "--foreground --quiet --runas 0 --config-net --no-map-gw \
    -t none -u none -T none -U none --address 192.0.0.2 --netmask 29 --gateway 192.0.0.1 \
    --dns-forward 192.0.0.3 --no-netns-quit --netns /proc/self/fd/0";
const FORWARDED_DNS: &str = "nameserver 192.0.0.3";
/// Above the ephemeral ports.
const FIRST_HOST_PORT: u16 = 64_900;
const TIMEOUT: Duration = Duration::from_secs(20);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);
const BUFFER_BYTES: usize = 16 << 10;

/// A listener, and the addresses to try for each of its connections.
type Forward = (TcpListener, Vec<SocketAddr>);

#[derive(Serialize, Deserialize, Debug, Default)]
pub(super) struct Routes {
    /// `HOST:PORT` on the node, by the address in the container.
    forwards: BTreeMap<SocketAddr, String>,
    names: BTreeMap<String, Ipv4Addr>,
}

impl Routes {
    pub fn new(spec: &InstanceSpec, settings: &Container, groups: &Groups) -> io::Result<Self> {
        let (mut routes, manifest) = (Self::default(), &spec.manifest);
        for variable in manifest.links().map(|(name, _)| name.as_str()).chain(STORES) {
            let local =
                spec.env.get(variable).and_then(|it| address_in(it).parse::<SocketAddr>().ok());
            let local = local.filter(|it| it.ip().is_loopback());
            routes.forwards.extend(local.map(|it| (it, it.to_string())));
        }
        // A listener on the declared port would keep the app from binding it on all addresses.
        let mut redirects = Vec::new();
        for ((name, port, variable), index) in settings.hosts.iter().zip(1..u8::MAX) {
            let value = spec.env.get(variable).or(manifest.env.get(variable));
            let unset = || io::Error::other(format!("[image] hosts needs the variable {variable}"));
            let ip =
                *routes.names.entry(name.clone()).or_insert(Ipv4Addr::new(127, 255, 255, index));
            let relay_port = FIRST_HOST_PORT + u16::from(index);
            routes.forwards.insert((ip, relay_port).into(), address_in(value.ok_or_else(unset)?));
            redirects.push((ip, *port, relay_port));
        }
        bind_hook::redirect_connections(groups.unified(), &redirects).map_err(io::Error::other)?;
        Ok(routes)
    }

    /// Adapts the node's `/etc/hosts` or `/etc/resolv.conf`.
    pub fn adapt(&self, path: &str, text: &str) -> String {
        if path.ends_with("hosts") {
            let names = self.names.iter().map(|(name, ip)| format!("{ip} {name}\n"));
            return names.chain([text.to_owned()]).collect();
        }
        let server = |line: &str| line.strip_prefix("nameserver")?.trim().parse::<IpAddr>().ok();
        let is_local = |line: &str| server(line).is_some_and(|ip| ip.is_loopback());
        text.lines().flat_map(|it| [if is_local(it) { FORWARDED_DNS } else { it }, "\n"]).collect()
    }
}

fn address_in(value: &str) -> String {
    UrlPart::Address.of(value).unwrap_or_else(|| value.to_owned())
}

pub(super) fn localhost(port: u16) -> Vec<SocketAddr> {
    vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]
}

pub(super) struct Network {
    namespace: File,
    pasta: Option<Child>,
    inbound: Vec<Forward>,
    outbound: Vec<Forward>,
    /// Each relayed connection holds a reference.
    connections: Arc<()>,
}

impl Network {
    /// Configures the namespace from outside, while the node's files are still visible.
    pub fn prepare(spec: &Spec, namespace: File) -> io::Result<Self> {
        let (inbound, outbound) = (Vec::new(), Vec::new());
        let mut network =
            Self { namespace, pasta: None, inbound, outbound, connections: Arc::default() };
        network.inside(|| {
            fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
            namespaces::enable_loopback()
        })?;
        if let Some((address, port)) = spec.published {
            network.inbound.push((listen(address)?, localhost(port)));
        }
        for (address, target) in &spec.routes.forwards {
            let invalid = |error: io::Error| {
                io::Error::other(format!(
                    "a variable of [image] hosts has no usable host and port: {error}"
                ))
            };
            let targets = target.to_socket_addrs().map_err(invalid)?.collect();
            let listener = network.inside(|| listen(*address))?;
            network.outbound.push((listener, targets));
        }
        if !has_default_route() {
            eprintln!(
                "rung: the node has no default route, so the container reaches only the app's stores and services"
            );
            return Ok(network);
        }
        let mut pasta = Command::new(&spec.pasta);
        pasta.args(PASTA_OPTIONS.split(' ')).current_dir("/").stdin(network.namespace.try_clone()?);
        // Its messages are read only if it exits, so a full pipe must not stall it.
        let (messages, stderr) = io::pipe()?;
        rustix::io::ioctl_fionbio(&stderr, true)?;
        rustix::io::ioctl_fionbio(&messages, true)?;
        let child = namespaces::spawn_tied(pasta.stdout(Stdio::null()).stderr(stderr))?;
        network.pasta.insert(child).stderr = Some(std::os::fd::OwnedFd::from(messages).into());
        let started = Instant::now();
        while !network.inside(|| Ok(has_default_route()))? {
            network.check()?;
            if started.elapsed() > TIMEOUT {
                return Err(io::Error::other("pasta did not configure a route"));
            }
            thread::sleep(POLL);
        }
        Ok(network)
    }

    fn inside<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        let work = || namespaces::join(&self.namespace).and_then(|()| work());
        thread::scope(|scope| {
            let result = thread::Builder::new().spawn_scoped(scope, work)?.join();
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Moves the calling thread inside. Each relay connects in the namespace where it started.
    pub fn enter(&mut self) -> io::Result<()> {
        start_relay(std::mem::take(&mut self.outbound), &self.connections)?;
        namespaces::join(&self.namespace)?;
        start_relay(std::mem::take(&mut self.inbound), &self.connections)
    }

    /// Fails if `pasta` has exited.
    pub fn check(&mut self) -> io::Result<()> {
        let Some(pasta) = &mut self.pasta else { return Ok(()) };
        let Some(status) = pasta.try_wait()? else { return Ok(()) };
        let output = pasta.stderr.take().map(pending_output).unwrap_or_default();
        Err(io::Error::other(format!("pasta stopped ({status}): {output}")))
    }
}

impl Drop for Network {
    /// Delivers what the app sent just before it exited.
    fn drop(&mut self) {
        let started = Instant::now();
        thread::sleep(POLL);
        while Arc::strong_count(&self.connections) > 1 && started.elapsed() < FLUSH_TIMEOUT {
            thread::sleep(POLL);
        }
        if let Some(pasta) = &mut self.pasta {
            let _ = pasta.kill().and_then(|()| pasta.wait());
        }
    }
}

/// What a non-blocking pipe holds, as one line.
pub(super) fn pending_output(pipe: impl Read) -> String {
    let mut bytes = Vec::new();
    let _ = pipe.take(64 << 10).read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).replace(char::is_control, " ")
}

fn has_default_route() -> bool {
    let read =
        |name| fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
    let any = format!("{:032} 00 ", 0);
    read("route").lines().any(|line| line.split('\t').nth(7) == Some("00000000"))
        || read("ipv6_route").lines().any(|line| line.starts_with(&any) && !line.ends_with(" lo"))
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    rustix::net::listen(&listener, libc::SOMAXCONN)?;
    listener.set_nonblocking(true).map(|()| listener)
}

/// The limit of open files bounds the connections.
fn start_relay(forwards: Vec<Forward>, connections: &Arc<()>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut relays = Vec::new();
    for (listener, targets) in forwards {
        let _entered = runtime.enter();
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let connections = Arc::downgrade(connections);
        relays.push(async move {
            let mut tasks = JoinSet::new();
            loop {
                match listener.accept().await {
                    Ok((client, _)) => {
                        drop(tasks.spawn(relay(client, targets.clone(), connections.upgrade())))
                    }
                    Err(_) => tokio::time::sleep(POLL).await,
                }
                while tasks.try_join_next().is_some() {}
            }
        });
    }
    thread::Builder::new()
        .spawn(move || -> Vec<()> { runtime.block_on(join_all(relays)) })
        .map(drop)
}

async fn relay(
    mut client: TcpStream,
    targets: Vec<SocketAddr>,
    _open: Option<Arc<()>>,
) -> io::Result<()> {
    let mut server = tokio::time::timeout(TIMEOUT, TcpStream::connect(&targets[..])).await??;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::io::copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER_BYTES, BUFFER_BYTES)
        .await
        .map(drop)
}
