//! Keeps previews and restored copies away from the outside stores of their originals.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;

use rung_api::ChangeRequest;
use rung_bundle::archive::{Item, visit};
use rung_bundle::{ArchiveError, Limits, env_file, layer, manifest, text};
use rung_control_plane::State;
use rung_control_plane::plans::Prepared;
use rung_control_plane::state::command::Environment;
use rung_control_plane::state::store_variables::outside::{Addresses, addresses, shared};
use rung_control_plane::state::{AppRecord, ReleaseRecord};
use rung_proto::{Code, Failure};

use super::LeaderRequests;
use crate::cluster::protocol::RestoreRequest;

/// The files that frameworks load in production. A later one overrides an earlier one.
const ENV_FILES: [&str; 6] = [
    ".env",
    ".env.local",
    ".env.prod",
    ".env.production",
    ".env.prod.local",
    ".env.production.local",
];
const MAX_ENV_FILE_BYTES: u64 = 1 << 20;

impl LeaderRequests {
    /// Refuses a deploy with `--as` until one of that name has succeeded.
    pub(super) async fn refuse_shared_stores(
        &self,
        request: &ChangeRequest,
        prepared: &Prepared,
        state: &State,
    ) -> Result<(), Failure> {
        let original = request.guard.as_ref().and_then(|it| it.original.as_ref());
        let Some((original, release)) = original.zip(prepared.release.as_ref()) else {
            return Ok(());
        };
        let name = &release.manifest.name;
        if state.apps.get(name).is_some_and(|app| app.current.is_some()) {
            return Ok(());
        }
        let (_, mut stored) = self.variables(name, false)?;
        if let Some((sealed, _)) = &prepared.env {
            stored = self.open_env(name, sealed)?;
        }
        let packed = self.packed_variables(release).await?;
        // The original gets these from the same folder, even if it runs in another cluster.
        let mut theirs = addresses(release, &self.variables(original, false)?.1, &packed, state);
        theirs.extend(self.current_addresses(original, state).await?);
        let Some(names) = shared(&addresses(release, &stored, &packed, state), &theirs) else {
            return Ok(());
        };
        Err(Failure::new(Code::Precondition, format!("{name} would use the stores of {original}"))
            .because(format!("both would have the same {names}"))
            .next("pass its own values with --env-file, or add --share-stores"))
    }

    /// The names of the variables that would lead a restored copy to the original's stores.
    pub(super) async fn shared_by_copy(
        &self,
        request: &RestoreRequest,
        variables: &Environment,
        state: &State,
    ) -> Result<Option<String>, Failure> {
        let restore = &request.restore;
        let release = restore.app.as_ref().and_then(current_release);
        let is_checked = restore.name != restore.original && !request.share_stores;
        let Some(release) = release.filter(|_| is_checked) else { return Ok(None) };
        // The bundle is still in the backup during a dry run.
        let packed = match request.dry_run {
            true => Environment::new(),
            false => self.packed_variables(release).await?,
        };
        let mut theirs = addresses(release, &request.variables.0, &packed, state);
        theirs.extend(self.current_addresses(&restore.original, state).await?);
        Ok(shared(&addresses(release, variables, &packed, state), &theirs))
    }

    async fn current_addresses(&self, app: &str, state: &State) -> Result<Addresses, Failure> {
        let Some(release) = state.apps.get(app).and_then(current_release) else {
            return Ok(Addresses::new());
        };
        // The loss of the original's bundle may be the reason for a restore.
        let packed = self.packed_variables(release).await.unwrap_or_default();
        Ok(addresses(release, &self.variables(app, false)?.1, &packed, state))
    }

    async fn packed_variables(&self, release: &ReleaseRecord) -> Result<Environment, Failure> {
        Ok(self.bundles.read(release.digest, read_env_files).await?.0)
    }
}

fn current_release(app: &AppRecord) -> Option<&ReleaseRecord> {
    app.releases.get(&app.current?)
}

/// Reads a bundle, whose entries are sorted, only as far as its `.env` files.
fn read_env_files(bundle: File, limits: &Limits) -> Result<Environment, ArchiveError> {
    let (mut files, mut is_past) = (BTreeMap::new(), false);
    let visited = visit(bundle, limits, &mut |item| {
        let Item::File { path, content, .. } = item else { return Ok(()) };
        is_past = path > ".env~" && path != manifest::FILE_NAME && path != layer::MARKER;
        if is_past {
            // Only an error stops the visit.
            return Err(ArchiveError::NoManifest);
        }
        if let Some(rank) = ENV_FILES.iter().position(|it| *it == path) {
            let read = content.take(MAX_ENV_FILE_BYTES).read_to_end(files.entry(rank).or_default());
            read.map_err(ArchiveError::Damaged)?;
        }
        std::io::copy(content, &mut std::io::sink()).map(drop).map_err(ArchiveError::Damaged)
    });
    if !is_past {
        visited?;
    }
    let mut variables = Environment::new();
    for bytes in files.into_values() {
        let (text, _) = text::decode_lossy(&text::stored(&bytes));
        // By line, because a framework may accept syntax that Rung refuses.
        let parsed = text.lines().flat_map(env_file::parse).flatten();
        variables.extend(parsed.map(|it| (it.name, it.value)));
    }
    Ok(variables)
}
