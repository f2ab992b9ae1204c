//! The actor that stores the cluster's certificates as files beside the operator's own, so that a
//! balancer has them even if it starts while there is no control leader.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use rung_control_plane::state::CertificateRecord;
use rung_host::Host;
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_host::machine::data_dir::DataDir;
use rung_proto::{Code, Failure, Role};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;

use crate::certificates::KEPT;

/// How soon a key that the leader did not return is requested again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

enum FilesMessage {
    /// The control state has changed, or a retry is due.
    Reconcile,
}

struct CertificateFiles {
    host: Arc<Host>,
    /// Signaled when the files have changed.
    changed: watch::Sender<()>,
    retry: Timer,
}

pub fn spec(host: Arc<Host>, changed: watch::Sender<()>) -> ChildSpec {
    ChildSpec::actor("certificate-files", move |cx| {
        cx.watch(host.control.watch_state(), || FilesMessage::Reconcile);
        cx.notify(FilesMessage::Reconcile);
        let retry = cx.timer(|| FilesMessage::Reconcile);
        CertificateFiles { host: Arc::clone(&host), changed: changed.clone(), retry }
    })
}

impl Actor for CertificateFiles {
    type Message = FilesMessage;
    const INTERRUPTIBLE: bool = true;

    async fn handle(
        &mut self,
        FilesMessage::Reconcile: FilesMessage,
        _: &Context<FilesMessage>,
    ) -> TaskResult {
        if let Err(failure) = self.reconcile().await {
            tracing::warn!(role = "lb", %failure, "cannot load one of the cluster's certificates");
            self.retry.set(RETRY_DELAY);
        }
        Ok(())
    }
}

impl CertificateFiles {
    async fn reconcile(&self) -> Result<(), Failure> {
        let state = self.host.control.state();
        let owns = |role| state.owns(self.host.id, role);
        if !(owns(Role::Lb) || owns(Role::Cdn)) {
            return Ok(());
        }
        let issued = state.certificates.iter().filter(|(_, record)| record.issued.is_some());
        let wanted: BTreeSet<u64> = issued.clone().map(|(_, record)| record.version).collect();
        let stored = self.on_disk(|data| Ok(stored_versions(data))).await?;
        if stored == wanted {
            return Ok(());
        }
        let mut result = Ok(());
        for (domain, record) in issued.filter(|(_, record)| !stored.contains(&record.version)) {
            // One missing key must not hold back the other certificates.
            result = result.and(self.fetch(domain, record).await);
        }
        // The old files serve until their successors are stored.
        result.inspect_err(|_| self.changed.send_replace(()))?;
        let changed = self.changed.clone();
        self.on_disk(move |data| {
            for version in stored.difference(&wanted) {
                data.remove(&format!("{KEPT}/{version}.crt"))?;
                data.remove(&format!("{KEPT}/{version}.key"))?;
            }
            changed.send_replace(());
            Ok(())
        })
        .await
    }

    async fn fetch(&self, domain: &str, record: &CertificateRecord) -> Result<(), Failure> {
        let request = LeaderRequest::CertificateKey { domain: domain.to_owned() };
        let LeaderAnswer::CertificateKey { key, version } = self.host.ask_leader(&request).await?
        else {
            return Err(Failure::new(Code::Internal, "the leader did not return a key"));
        };
        let Some(issued) = record.issued.as_ref().filter(|_| version == record.version) else {
            return Err(Failure::new(Code::Internal, format!("{domain} has a newer certificate")));
        };
        let chain = issued.chain.clone();
        self.on_disk(move |data| store(data, version, &key, &chain)).await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&DataDir) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let data = Arc::clone(&self.host.data);
        tokio::task::spawn_blocking(move || work(&data)).await.map_err(|error| {
            Failure::new(Code::Internal, "the certificate files were not updated").because(error)
        })?
    }
}

/// The key is written first, because only the certificate marks a version as stored.
fn store(data: &DataDir, version: u64, key: &str, chain: &str) -> Result<(), Failure> {
    data.make_private_dir(KEPT)?;
    data.write_private(&format!("{KEPT}/{version}.key"), key.as_bytes())?;
    data.write_private(&format!("{KEPT}/{version}.crt"), chain.as_bytes())
}

fn stored_versions(data: &DataDir) -> BTreeSet<u64> {
    let entries = fs::read_dir(data.join(KEPT)).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter_map(|name| name.strip_suffix(".crt")?.parse().ok()).collect()
}
