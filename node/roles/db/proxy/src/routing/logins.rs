//! Closes the sessions of logins that are no longer admitted.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use rung_db_wire::{Admitted, First, Login, Refused, SqlError, SqlState};
use rung_postgres::Problem;
use rung_postgres::wire::Startup;
use rung_postgres::{Connection, when_woken};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::{Shared, open_session};
use crate::protocol::link::Link;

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
    let timeout_ms = further.as_ref().and_then(|it| it.timeout_ms);
    login.settings.extend(timeout_ms.map(|ms| ("statement_timeout".to_owned(), ms.to_string())));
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

/// The refusal for a new session of a further login that exceeds a limit of connections. Only the
/// server knows the sessions of all nodes, and PostgreSQL has no limit for several roles together.
pub async fn check_connections(
    shared: &Shared,
    startup: &Startup,
    server: &mut Connection,
) -> Result<Option<SqlError>, Problem> {
    let login = shared.further_login(&startup.database, &startup.user);
    let Some(login) =
        login.filter(|it| it.max_connections.is_some() || it.shared_connections.is_some())
    else {
        return Ok(None);
    };
    let mut link = Link::new(server);
    // Other users' sessions hide their type, so their parallel workers count too.
    link.query(
        b"SELECT usename AS rung_reads FROM pg_catalog.pg_stat_activity \
          WHERE usename NOT LIKE 'rung\\_%' AND usename <> datname \
          AND coalesce(backend_type, 'client backend') = 'client backend'",
    );
    let users = link
        .rows()
        .await
        .map_err(|why| Problem::Unexpected(format!("its sessions cannot be counted: {why}")))?;
    let (user, database) = (&startup.user, &startup.database);
    let own = users.iter().filter(|it| *it == user).count();
    let (message, hint) = match (login.max_connections, login.shared_connections) {
        (Some(max), _) if own > max as usize => (
            format!("too many connections for role \"{user}\": it may have {max}"),
            format!("`ctl db login add {database} {user} --connections N` changes that"),
        ),
        (_, Some((max, apps))) if users.iter().filter(|it| !apps.contains(it)).count() > max => (
            format!(
                "the remaining connection slots are reserved for apps: other logins may have {max}"
            ),
            "`ctl db top` lists the connections by login".to_owned(),
        ),
        _ => return Ok(None),
    };
    Ok(Some(SqlError::new(SqlState::TOO_MANY_CONNECTIONS, message).hint(hint)))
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
