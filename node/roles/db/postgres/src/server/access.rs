//! Authentication at the server, as a second barrier behind the node's own.
//!
//! The node checks an app's password and then relays its bytes. The server must not depend on
//! those bytes being harmless, so it grants the superuser only to the peer credentials of the
//! node and its tools, and [`connect_as_app`] connects with other credentials.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use rustix::process::{Uid, dumpable_behavior, geteuid, set_dumpable_behavior};
use rustix::thread::{capabilities, set_capabilities, set_thread_res_uid};
use tokio::net::UnixStream;
use tokio::sync::oneshot;

use crate::SUPERUSER;

/// The user `nobody`, whom `ident.conf` maps to no role.
const UNPRIVILEGED: u32 = 65_534;

/// The contents of `hba.conf`. An app's role is named like its database, and its further logins
/// are admitted to any database but the node's.
pub(crate) fn hba() -> String {
    // Without root, the node, the server and the apps all have one user.
    let method = if geteuid().is_root() { "peer map=node" } else { "trust" };
    format!(
        "local all {SUPERUSER} {method}\n\
         local replication {SUPERUSER} {method}\n\
         local sameuser all trust\n\
         local postgres,template0,template1 all reject\n\
         local all all trust\n"
    )
}

/// The contents of `ident.conf`: the node runs as root, and its tools as `postgres`.
pub(crate) fn ident() -> String {
    format!("node root {SUPERUSER}\nnode postgres {SUPERUSER}\n")
}

/// Connects to a server so that the connection can only log in to an app's own database,
/// whatever is sent on it.
///
/// # Errors
/// When the server does not listen, or the credentials cannot be changed.
pub async fn connect_as_app(socket: &Path) -> io::Result<UnixStream> {
    if !geteuid().is_root() {
        return UnixStream::connect(socket).await;
    }
    let address = SocketAddrUnix::new(socket)?;
    let (sender, connected) = oneshot::channel();
    // Credentials belong to a thread. This one exits, so no other work can inherit them.
    std::thread::Builder::new()
        .name("postgres-login".into())
        .spawn(move || drop(sender.send(connect_unprivileged(&address))))?;
    UnixStream::from_std(connected.await.map_err(io::Error::other)??.into())
}

fn connect_unprivileged(address: &SocketAddrUnix) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    let (granted, dumpable) = (capabilities(None)?, dumpable_behavior()?);
    set_thread_res_uid(None, Uid::from_raw(UNPRIVILEGED), None)?;
    // The change cleared the capability to enter the socket's directory, and disabled core dumps.
    set_capabilities(None, granted)?;
    let _ = set_dumpable_behavior(dumpable);
    rustix::net::connect(&socket, address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn an_app_connection_never_has_the_credentials_of_root() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let before = geteuid();
        let _connection = connect_as_app(&path).await.unwrap();
        let peer = listener.accept().await.unwrap().0.peer_cred().unwrap();
        assert_ne!(peer.uid(), 0);
        assert_eq!(geteuid(), before);
        assert!(connect_as_app(&folder.path().join("none")).await.is_err());
    }
}
