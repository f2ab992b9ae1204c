//! Installs the certificates of customers' domains. Each file is read once.

use std::collections::HashMap;
use std::sync::Arc;

use rung_host::Host;
use rung_lb::{Balancer, Certificate};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::sync::watch;

use super::files::{Pair, load_pair};

/// Has one file with the chain and the key for each version.
pub const CUSTOMERS: &str = "customer-certificates";

struct Installer {
    host: Arc<Host>,
    balancer: Arc<Balancer>,
    /// The version of each domain.
    installed: HashMap<String, u64>,
    is_ready: watch::Sender<bool>,
}

/// `files` signals new files, and `is_ready` is set once the existing ones are installed.
pub fn customer_certificates(
    host: Arc<Host>,
    balancer: Arc<Balancer>,
    files: watch::Receiver<()>,
    is_ready: watch::Sender<bool>,
) -> ChildSpec {
    ChildSpec::actor("customer-certificates", move |cx| {
        cx.watch(files.clone(), || ());
        cx.notify(());
        let (host, balancer) = (Arc::clone(&host), Arc::clone(&balancer));
        Installer { host, balancer, installed: HashMap::new(), is_ready: is_ready.clone() }
    })
}

impl Actor for Installer {
    type Message = ();
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, (): (), _: &Context<()>) -> TaskResult {
        let (state, directory) = (self.host.control.state(), self.host.data.join(CUSTOMERS));
        let (balancer, mut installed) =
            (Arc::clone(&self.balancer), std::mem::take(&mut self.installed));
        let install = move || {
            let is_wanted = |domain: &String| {
                state.certificates.get(domain).is_some_and(|it| it.has_sealed_chain())
            };
            let gone = installed.extract_if(|domain, _| !is_wanted(domain));
            gone.for_each(|(domain, _)| drop(balancer.set_customer_certificate(&domain, None)));
            for (domain, record) in state.certificates.iter().filter(|it| it.1.has_sealed_chain()) {
                let path = || directory.join(format!("{}.crt", record.version));
                if installed.get(domain) == Some(&record.version) || !path().exists() {
                    continue;
                }
                let loaded = load_pair(path()).map_err(|error| error.to_string());
                let result = loaded.and_then(|Pair { keyed, .. }| {
                    let certificate =
                        Certificate { domains: keyed.names, chain: keyed.chain, key: keyed.key };
                    balancer
                        .set_customer_certificate(domain, Some(certificate))
                        .map_err(|it| it.to_string())
                });
                if let Err(error) = result {
                    tracing::error!(role = "lb", domain, error, "cannot install a certificate");
                }
                installed.insert(domain.clone(), record.version);
            }
            installed
        };
        self.installed = tokio::task::spawn_blocking(install).await?;
        self.is_ready.send_replace(true);
        Ok(())
    }
}
