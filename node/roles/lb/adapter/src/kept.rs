//! The actor that stores the cluster's certificates as files beside the operator's own, so that a
//! balancer has them even if it starts while there is no control leader.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_control_plane::State;
use rung_control_plane::state::CertificateRecord;
use rung_host::Host;
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_host::machine::data_dir::DataDir;
use rung_proto::{Code, Failure, Role};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;

use crate::certificates::{CUSTOMERS, KEPT};

/// How soon a key that the leader did not return is requested again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const CONCURRENT_FETCHES: usize = 16;

enum FilesMessage {
    /// The control state has changed, or a retry is due.
    Reconcile,
}

struct CertificateFiles {
    host: Arc<Host>,
    /// Signaled when the files have changed.
    changed: watch::Sender<()>,
    retry: Timer,
    /// The versions in the directory of customers, while it is complete.
    customers: Option<BTreeSet<u64>>,
}

pub fn spec(host: Arc<Host>, changed: watch::Sender<()>) -> ChildSpec {
    ChildSpec::actor("certificate-files", move |cx| {
        cx.watch(host.control.watch_state(), || FilesMessage::Reconcile);
        cx.notify(FilesMessage::Reconcile);
        let retry = cx.timer(|| FilesMessage::Reconcile);
        CertificateFiles {
            host: Arc::clone(&host),
            changed: changed.clone(),
            retry,
            customers: None,
        }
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
    async fn reconcile(&mut self) -> Result<(), Failure> {
        let state = self.host.control.state();
        let owns = |role| state.owns(self.host.id, role);
        if !(owns(Role::Lb) || owns(Role::Cdn)) {
            return Ok(());
        }
        let own = self.update(KEPT, &state).await;
        own.and(self.update(CUSTOMERS, &state).await)
    }

    async fn update(&mut self, directory: &'static str, state: &State) -> Result<(), Failure> {
        let belongs = |it: &CertificateRecord| {
            it.issued.is_some() && it.has_sealed_chain() == (directory == CUSTOMERS)
        };
        let issued =
            Vec::from_iter(state.certificates.iter().filter(|(_, record)| belongs(record)));
        let wanted: BTreeSet<u64> = issued.iter().map(|(_, record)| record.version).collect();
        // The operator may delete a damaged file, but thousands are not listed at every change.
        let stored = match self.customers.take_if(|_| directory == CUSTOMERS) {
            Some(stored) => stored,
            None => self.on_disk(move |data| Ok(stored_versions(data, directory))).await?,
        };
        let missing =
            Vec::from_iter(issued.into_iter().filter(|(_, it)| !stored.contains(&it.version)));
        let mut result = Ok(());
        for batch in missing.chunks(CONCURRENT_FETCHES) {
            let fetches =
                batch.iter().map(|(domain, record)| self.fetch(directory, domain, record));
            // One missing key must not hold back the other certificates.
            result = join_all(fetches).await.into_iter().fold(result, Result::and);
        }
        // The old files serve until their successors are stored.
        result.inspect_err(|_| self.changed.send_replace(()))?;
        if stored != wanted {
            let (changed, obsolete) = (self.changed.clone(), &stored - &wanted);
            let remove = move |data: &DataDir| {
                for version in obsolete {
                    data.remove(&format!("{directory}/{version}.crt"))?;
                    data.remove(&format!("{directory}/{version}.key"))?;
                }
                changed.send_replace(());
                Ok(())
            };
            self.on_disk(remove).await?;
        }
        if directory == CUSTOMERS {
            self.customers = Some(wanted);
        }
        Ok(())
    }

    async fn fetch(
        &self,
        directory: &'static str,
        domain: &str,
        record: &CertificateRecord,
    ) -> Result<(), Failure> {
        let request = LeaderRequest::CertificateKey { domain: domain.to_owned() };
        let LeaderAnswer::CertificateKey { key, version } = self.host.ask_leader(&request).await?
        else {
            return Err(Failure::new(Code::Internal, "the leader did not return a key"));
        };
        let Some(issued) = record.issued.as_ref().filter(|_| version == record.version) else {
            return Err(Failure::new(Code::Internal, format!("{domain} has a newer certificate")));
        };
        let chain = issued.chain.clone();
        self.on_disk(move |data| store(data, directory, version, &key, &chain)).await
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
fn store(
    data: &DataDir,
    directory: &str,
    version: u64,
    key: &str,
    chain: &str,
) -> Result<(), Failure> {
    data.make_private_dir(directory)?;
    // A sealed chain follows its key.
    if !chain.is_empty() {
        data.write_private(&format!("{directory}/{version}.key"), key.as_bytes())?;
    }
    let certificate = if chain.is_empty() { key } else { chain };
    data.write_private(&format!("{directory}/{version}.crt"), certificate.as_bytes())
}

fn stored_versions(data: &DataDir, directory: &str) -> BTreeSet<u64> {
    let entries = fs::read_dir(data.join(directory)).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter_map(|name| name.strip_suffix(".crt")?.parse().ok()).collect()
}
