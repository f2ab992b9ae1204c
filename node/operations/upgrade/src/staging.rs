//! Downloads a binary and checks that this node could run it.

use std::sync::Arc;
use std::time::Duration;

use rung_api::{Binary, UpgradePhase};
use rung_bundle::ArchiveError;
use rung_bundle::archive::{Item, visit};
use rung_launcher::{Fingerprint, ProbeError, probe};

use crate::Upgrades;

const DOWNLOAD_RETRIES: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(crate) enum UpgradeError {
    #[error("the download failed: {0}")]
    Download(String),
    #[error(transparent)]
    Layer(#[from] rung_bundle::StoreError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("the upload contains no rungd")]
    NoBinary,
    #[error(transparent)]
    Store(#[from] rung_launcher::StoreError),
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Returns `Staged`, or `Installed` if the node already runs the binary.
pub(crate) async fn stage(
    upgrades: &Arc<Upgrades>,
    binary: &Binary,
) -> Result<UpgradePhase, UpgradeError> {
    let expected = Fingerprint { size: binary.size, sha256: binary.sha256.clone() };
    let wanted = expected.clone();
    let is_running = move |it: &Upgrades| {
        it.store.prune(&it.store.load()?);
        Ok(wanted.matches(it.process.binary()))
    };
    if upgrades.on_disk(is_running).await? {
        return Ok(UpgradePhase::Installed);
    }
    download(upgrades, binary).await?;
    let layer = binary.layer;
    upgrades.on_disk(move |it| unpack(it, layer, &expected)).await?;
    let format = upgrades.host.control.state().format;
    let info = probe(&upgrades.store.path(&binary.sha256), format).await?;
    tracing::info!(version = info.version, format = info.format, "staged a binary");
    Ok(UpgradePhase::Staged)
}

async fn download(upgrades: &Upgrades, binary: &Binary) -> Result<(), UpgradeError> {
    let bundles = &upgrades.host.bundles;
    for _ in 0..DOWNLOAD_RETRIES {
        if bundles.fetch(binary.layer).await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    bundles.fetch(binary.layer).await.map_err(UpgradeError::Download)
}

fn unpack(
    upgrades: &Upgrades,
    layer: rung_proto::Digest,
    expected: &Fingerprint,
) -> Result<(), UpgradeError> {
    let layers = upgrades.host.bundles.store();
    let mut added = None;
    visit(layers.open_bundle(layer)?, layers.limits(), &mut |item| {
        if let Item::File { path, content, .. } = item {
            if path == Binary::LAYER_FILE {
                added = Some(upgrades.store.add(expected, &mut *content));
            }
            std::io::copy(content, &mut std::io::sink()).map_err(ArchiveError::Damaged)?;
        }
        Ok(())
    })?;
    Ok(added.ok_or(UpgradeError::NoBinary)??)
}
