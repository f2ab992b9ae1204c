//! A host name for each worker instance.
//!
//! Job libraries identify a worker by its host name. Celery, for one, declares an exclusive
//! queue `celery@HOST`, so a second worker on the same machine could not start.

use std::net::IpAddr;
use std::path::Path;
use std::{fs, io};

use rung_proto::InstanceId;
use serde::{Deserialize, Serialize};

use crate::{mounts, view};

/// The length limit of a DNS label, which is below the kernel's limit for a host name.
const MAX_BYTES: usize = 63;
const HOSTS: &str = "/etc/hosts";

/// A host name and the address that it resolves to.
#[derive(Serialize, Deserialize, Debug)]
pub struct Hostname {
    pub name: String,
    pub address: IpAddr,
}

impl Hostname {
    /// `APP-WORKER-INSTANCE`. The instance ID makes it unique, so the rest is cut to fit.
    pub fn new(app: &str, worker: &str, id: InstanceId, address: IpAddr) -> Self {
        let suffix = format!("-{id}");
        let prefix: String =
            format!("{app}-{worker}").chars().take(MAX_BYTES - suffix.len()).collect();
        Self { name: prefix + &suffix, address }
    }

    /// Applies it to the calling thread, which must have entered a [`view::View`].
    pub(crate) fn apply(&self) -> io::Result<()> {
        // First, so that a failure never leaves a name that does not resolve: Java, Erlang and
        // Python's `getfqdn` look it up.
        let mut hosts = fs::read(HOSTS)?;
        hosts.extend(format!("\n{} {}\n", self.address, self.name).bytes());
        let private = Path::new(view::ROOT).join("hosts");
        fs::write(&private, hosts)?;
        mounts::bind(&private, Path::new(HOSTS))?;
        mounts::set_private_hostname(&self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_cut_before_the_instance_id() {
        let name = |app, id| Hostname::new(app, "mail", InstanceId(id), [127, 0, 0, 1].into()).name;
        assert_eq!(name("shop", 17), "shop-mail-17");
        let app = "a".repeat(63);
        let long = name(&app, u64::MAX);
        assert!(long.len() == MAX_BYTES && long.ends_with(&format!("a-{}", u64::MAX)), "{long}");
    }
}
