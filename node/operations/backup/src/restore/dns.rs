//! Restores geo-DNS and the keys of secondary name servers.

use rung_api::GeoDatabase;
use rung_control_plane::Command;
use rung_control_plane::state::command::{GeoCommand, SecondaryCommand};
use rung_proto::Failure;
use rung_repository::Repository;

use super::bundles;
use super::recovery::Recovery;
use crate::Backups;

/// The commands that restore them. The geolocation database is downloaded first, and is skipped
/// if that fails, because the apps work without it.
pub(super) async fn commands(
    backups: &Backups,
    recovery: &Recovery,
) -> Result<Vec<Command>, Failure> {
    let catalog = &recovery.catalog;
    let mut commands = Vec::new();
    for (dc, location) in catalog.geo.locations.clone() {
        commands.push(Command::Geo(GeoCommand::Locate { dc, location }));
    }
    if let Some(database) = catalog.geo.database.clone() {
        match Box::pin(download(backups, recovery, &database)).await {
            Ok(()) => {
                commands.push(Command::Geo(GeoCommand::SetDatabase { database: Some(database) }));
            }
            Err(failure) => tracing::error!(
                %failure,
                "the geolocation database was not restored; run `ctl dc geo FILE` again"
            ),
        }
    }
    for secondary in catalog.secondaries.iter().cloned() {
        let Some(secret) = catalog.secrets.tsig.get(&secondary.name) else { continue };
        let secret = backups.host.leader_requests.seal_tsig_secret(&secondary.name, secret)?;
        commands.push(Command::Secondary(SecondaryCommand::Put { secondary, secret }));
    }
    Ok(commands)
}

async fn download(
    backups: &Backups,
    recovery: &Recovery,
    database: &GeoDatabase,
) -> Result<(), Failure> {
    let repository = Repository::open(&recovery.source.target, &recovery.source.secrets).await?;
    bundles::fetch_all(backups, &repository, &[database.digest].into()).await
}
