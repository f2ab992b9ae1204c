//! The actor that updates a balancer's routing table and certificates, and acknowledges the
//! versions of the soft state that the balancer routes by.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rung_api::soft::{InstanceStatus, Shared};
use rung_control_plane::State;
use rung_host::Host;
use rung_host::machine::clock::now_ms;
use rung_lb::Balancer;
use rung_membership::{MemberState, MembershipView};
use rung_proto::{NodeId, Role};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;

use crate::certificates::{self, Fingerprint};
use crate::{LbRole, Routed, edge_hosts, error_pages, table};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How often the certificate files are checked for changes by the operator.
const CERTIFICATE_POLL: Duration = Duration::from_secs(20);

enum RoutesMessage {
    /// The control state, the membership or an error page has changed.
    InputChanged,
    SoftStateChanged,
    /// Queued behind the changes that arrived together, so that they cost one update.
    Update,
    CheckCertificates,
}

struct Routes {
    role: Arc<LbRole>,
    balancer: Arc<Balancer>,
    is_update_queued: bool,
    /// The soft state and S3 address of the current table, while its other inputs are unchanged.
    applied: Option<(BTreeMap<NodeId, Shared>, Option<SocketAddr>)>,
    retry: Timer,
    error_pages: watch::Receiver<error_pages::Loaded>,
    /// Whether the balancer avoids each node.
    avoided: BTreeMap<NodeId, bool>,
    /// The domains and files of the installed certificates.
    installed: Option<(Vec<String>, Fingerprint)>,
    has_customer_certificates: watch::Receiver<bool>,
}

pub fn spec(role: Arc<LbRole>, balancer: Arc<Balancer>, files: watch::Receiver<()>) -> ChildSpec {
    ChildSpec::actor(format!("{}-routes", role.role.name()), move |cx| {
        let (host, changed) = (&role.host, || RoutesMessage::InputChanged);
        cx.watch(host.control.watch_state(), changed);
        cx.watch(host.membership.watch(), changed);
        cx.watch(host.soft.watch_mine(), || RoutesMessage::SoftStateChanged);
        cx.watch(host.soft.watch_others(), || RoutesMessage::SoftStateChanged);
        if let Some(s3) = host.offers.client_ports.watch(Role::Files) {
            cx.watch(s3, changed);
        }
        cx.watch(files.clone(), || RoutesMessage::CheckCertificates);
        let (is_ready, has_customer_certificates) = watch::channel(false);
        let (own_host, own_balancer) = (Arc::clone(host), Arc::clone(&balancer));
        cx.child(certificates::customer_certificates(
            own_host,
            own_balancer,
            files.clone(),
            is_ready,
        ))
        .keep();
        let (loaded, error_pages) = watch::channel(error_pages::Loaded::new());
        cx.watch(error_pages.clone(), changed);
        cx.child(error_pages::spec(role.role, Arc::clone(host), loaded)).keep();
        cx.notify(RoutesMessage::Update);
        cx.every(CERTIFICATE_POLL, || RoutesMessage::CheckCertificates);
        Routes {
            role: Arc::clone(&role),
            balancer: Arc::clone(&balancer),
            is_update_queued: true,
            applied: None,
            retry: cx.timer(changed),
            error_pages,
            avoided: BTreeMap::new(),
            installed: None,
            has_customer_certificates,
        }
    })
}

impl Actor for Routes {
    type Message = RoutesMessage;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: RoutesMessage, cx: &Context<RoutesMessage>) -> TaskResult {
        match message {
            RoutesMessage::SoftStateChanged if self.acknowledge_unchanged() => {}
            RoutesMessage::InputChanged | RoutesMessage::SoftStateChanged => {
                self.applied = None;
                if !std::mem::replace(&mut self.is_update_queued, true) {
                    cx.notify(RoutesMessage::Update);
                }
            }
            RoutesMessage::Update => {
                self.is_update_queued = false;
                self.update().await;
            }
            RoutesMessage::CheckCertificates => {
                if let Some((domains, _)) = &self.installed {
                    self.install_certificates(domains.clone()).await;
                }
            }
        }
        Ok(())
    }
}

impl Routes {
    async fn update(&mut self) {
        let (host, role) = (Arc::clone(&self.role.host), self.role.role);
        let (state, members, soft) =
            (host.control.state(), host.membership.view(), host.soft.all());
        avoid_suspects(&host, &members, &self.balancer, &mut self.avoided);
        let local = |id| host.offers.instance_address(id);
        let mut table = table::routing_table(host.id, &state, &members, &soft, local);
        if role == Role::Cdn {
            table.apps.iter_mut().for_each(|app| app.cached = true);
        }
        error_pages::add_to(&mut table, &self.error_pages.borrow());
        let s3_address = host.offers.client_ports.held(Role::Files);
        table.apps.extend(table::bucket_routes(host.id, &state, s3_address));
        edge_hosts::add(&mut table.apps, |app, domain| {
            let manifest = state.apps.get(app).and_then(|app| app.manifest());
            manifest.is_some_and(|manifest| manifest.domains().any(|own| own == domain))
        });
        // A self-signed certificate would list every customer.
        let declared = table.apps.iter().flat_map(|route| {
            let app = state.apps.get(&route.name);
            route.domains.iter().filter(move |it| app.is_none_or(|app| !app.domains.contains(*it)))
        });
        let domains: Vec<_> = declared.cloned().collect();
        if !self.balancer.update(table).await {
            tracing::error!("a data-plane thread did not apply the routing table");
            return self.retry.set(RETRY_DELAY);
        }
        self.serve_challenges(&state);
        if self.installed.as_ref().is_none_or(|(installed, _)| *installed != domains) {
            self.install_certificates(domains).await;
            drop(self.has_customer_certificates.wait_for(|it| *it).await);
            self.balancer.resume().await;
        }
        self.acknowledge(&soft);
        self.applied = Some((soft, s3_address));
    }

    /// Acknowledges the soft state if the current table already reflects it.
    fn acknowledge_unchanged(&self) -> bool {
        let Some((applied, s3_address)) = &self.applied else { return false };
        let soft = self.role.host.soft.all();
        // Measured usage changes all the time, and affects no route.
        let routed =
            |it: &InstanceStatus| (it.id, it.release, it.state, it.since_ms, it.pid, it.port);
        let is_unchanged = *s3_address == self.role.host.offers.client_ports.held(Role::Files)
            && applied.keys().eq(soft.keys())
            && applied.values().zip(soft.values()).all(|(old, new)| {
                (old.incarnation, &old.unreachable) == (new.incarnation, &new.unreachable)
                    && old.instances.iter().map(routed).eq(new.instances.iter().map(routed))
            });
        if is_unchanged {
            self.acknowledge(&soft);
        }
        is_unchanged
    }

    fn acknowledge(&self, soft: &BTreeMap<NodeId, Shared>) {
        let (host, role) = (&self.role.host, self.role.role);
        let routed: Routed =
            soft.values().map(|it| (it.node, (it.incarnation, it.version))).collect();
        if let Some((_, version)) = routed.get(&host.id) {
            host.soft.acknowledge_here(role, Some(*version));
        }
        self.role.routed.send_replace(Some(routed));
    }

    /// Installs the responses to ACME challenges, and reports that to the control leader.
    fn serve_challenges(&self, state: &State) {
        let responses = state.proofs.iter().map(|(token, it)| (token.clone(), it.answer.clone()));
        self.balancer.set_proofs(responses.collect());
        if let Some(last) = state.proofs.values().map(|proof| proof.index).max()
            && (self.role.role == Role::Lb || !state.owns(self.role.host.id, Role::Lb))
        {
            self.role.host.soft.update(|mine| mine.proves = last);
        }
    }

    /// Does nothing unless the domains or the files have changed, or a certificate has expired.
    async fn install_certificates(&mut self, domains: Vec<String>) {
        let (host, report) = (&self.role.host, &self.role.certificates);
        let wanted = (domains, certificates::fingerprint(&host.data).await);
        let is_outdated = report.borrow().outdated_ms.is_some_and(|time| time <= now_ms());
        if is_outdated || self.installed.as_ref() != Some(&wanted) {
            report.send_replace(certificates::install(host, &wanted.0, &self.balancer).await);
            self.installed = Some(wanted);
        }
    }
}

/// Makes a balancer avoid suspected and unreachable nodes. `avoided` is its current setting.
pub fn avoid_suspects(
    host: &Host,
    members: &MembershipView,
    balancer: &Balancer,
    avoided: &mut BTreeMap<NodeId, bool>,
) {
    let mine = host.soft.mine();
    for member in members.members.values() {
        let avoid = member.state != MemberState::Alive || mine.unreachable.contains(&member.node);
        if avoided.insert(member.node, avoid) != Some(avoid) {
            balancer.avoid_node(member.node, avoid);
        }
    }
}
