//! Closes the sessions of logins that are no longer admitted.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use rung_db_wire::{Admitted, First, Login, Refused};
use rung_postgres::when_woken;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::{Shared, open_session};

/// Opens a session that ends when an import locks it out, or with a further login's password.
/// Servers cannot ensure that: the proxy reconnects without a password, and responds from its cache.
pub async fn open_revocable(
    shared: Arc<Shared>,
    mut login: Login,
) -> Result<(Admitted, BytesMut), Refused> {
    let (further, database) = (login.further.take(), login.database.clone());
    let user = Arc::clone(&login.user);
    // A later role of the same name must not share pooled sessions or cached results with it.
    login
        .settings
        .extend(further.iter().map(|it| ("rung.login".to_owned(), it.password_ids.concat())));
    let (serve, greeting) = open_session(Arc::clone(&shared), login).await?;
    let until_revoked = move |wire| async move {
        let revoked = when_woken(async {
            let password =
                OptionFuture::from(further.map(|it| shared.revoked(database.clone(), it)));
            tokio::select! {
                Some(()) = password => {}
                () = shared.locked_out(&database, &user.name) => {}
            }
        });
        tokio::select! {
            biased;
            () = revoked => {}
            () = serve(wire) => {}
        }
    };
    Ok((Box::new(|wire| until_revoked(wire).boxed()), greeting))
}

/// During an import, forwards a relayed connection's first message and returns its user.
/// Otherwise it returns the empty name, which any later import locks out.
pub async fn import_login(
    shared: &Shared,
    database: &str,
    client: &mut (impl AsyncRead + Unpin),
    server: &mut (impl AsyncWrite + Unpin),
) -> io::Result<String> {
    if !shared.is_locked_out(database, "") {
        return Ok(String::new());
    }
    let forward = async {
        let mut first = Vec::new();
        while First::length(&first).map_err(io::Error::other)?.is_none() {
            first.push(client.read_u8().await?);
        }
        server.write_all(&first).await?;
        let Ok(First::Startup { parameters, .. }) = First::parse(&first) else {
            return Ok(String::new());
        };
        // PostgreSQL uses the last value of a repeated parameter.
        let user = parameters.into_iter().rfind(|(name, _)| *name == "user");
        Ok(user.map(|(_, user)| user.to_owned()).unwrap_or_default())
    };
    timeout(shared.config.limits.startup, forward).await?
}
