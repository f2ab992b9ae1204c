//! An empty server on which a schema can be tried.

use std::time::Duration;

use rung_proto::NodeId;

use crate::Problem;
use crate::failover::actor::NewDatabase;
use crate::failover::rejoin;
use crate::server::extensions;
use crate::server::home::Home;
use crate::server::running::{Mode, Running};
use crate::server::settings::tuning::{self, StartupSettings};

const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts it in the scratch directory `home`, with further lines of configuration.
pub async fn temporary_server(
    home: &Home,
    database: &str,
    major: u32,
    settings: &str,
) -> Result<Running, Problem> {
    home.prepare()?;
    rejoin::make(home, NewDatabase { major: Some(major), locale: None }).await?;
    home.configure(NodeId(0), "")?;
    home.write(tuning::FILE, settings)?;
    let settings = StartupSettings::default();
    let mut server = Running::start(home, database, Mode::Primary, settings, STALL_TIMEOUT).await?;
    let admin = server.admin(home).await?;
    extensions::follow_machine(home, &admin).await;
    admin.provide(database).await?;
    Ok(server)
}
