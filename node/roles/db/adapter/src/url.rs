//! How programs reach their databases.

use std::net::SocketAddr;

use rung_api::DatabaseUrl;
use rung_host::{Host, PortSpec};

use crate::DbRole;
use crate::certificate::{self, Shown};

const SQL_PORT: u16 = 5432;

/// The address at which the apps on this machine reach their databases.
pub fn local_address(host: &Host) -> SocketAddr {
    PortSpec::loopback(SQL_PORT).address(&host.settings)
}

/// The address for other machines, if the operator enabled it and it is not the local one.
pub fn private_address(host: &Host) -> Option<SocketAddr> {
    let address = PortSpec::private(SQL_PORT).address(&host.settings);
    (host.settings.listen_postgres && address != local_address(host)).then_some(address)
}

/// The URL of a database for programs that reach it at `address`, and the one whose
/// sessions only read.
pub fn urls(
    database: &str,
    (user, password): (&str, &str),
    address: SocketAddr,
) -> (String, String) {
    let url = format!("postgres://{user}:{password}@{address}/{database}");
    let replica_url = format!("{url}?options=-c%20rung.role%3Dreplica");
    (url, replica_url)
}

/// Everything that a program needs to reach a database through this node.
pub fn access(
    role: &DbRole,
    database: &str,
    login: (&str, &str),
    local: SocketAddr,
) -> DatabaseUrl {
    let (url, replica_url) = urls(database, login, local);
    let remote = private_address(&role.host).map(|at| urls(database, login, at));
    let (remote_url, remote_replica_url) = remote.unzip();
    let shown = *role.shown.borrow();
    let ca_certificate = match shown {
        Shown::Issued => Some(certificate::pem(role.host.identity().ca_certificate())),
        Shown::Own | Shown::Nothing => None,
    };
    DatabaseUrl { url, replica_url, remote_url, remote_replica_url, ca_certificate }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_those_that_drivers_read() {
        let (url, replica) =
            urls("photos", ("photos", "secret"), "127.0.0.11:5432".parse().unwrap());
        assert_eq!(url, "postgres://photos:secret@127.0.0.11:5432/photos");
        assert!(replica.ends_with("?options=-c%20rung.role%3Dreplica"));
    }
}
