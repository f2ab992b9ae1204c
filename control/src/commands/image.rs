//! Deploys of images: builds or reads one, uploads its new layers, and packs the manifest.

mod uploader;

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use rung_api::endpoints::{ListReleases, ListStores};
use rung_bundle::error_pages::MAX_PAGE_BYTES;
use rung_bundle::manifest::{FILE_NAME, Image};
use rung_bundle::{Limits, Manifest, PackError, Packed};
use rung_image::{Config, Mode, Source, Template};
use rung_proto::{Code, Digest, Failure};

pub use self::uploader::Uploader;
use crate::client::Client;
use crate::output::{Screen, Trouble};

/// Uploads the layers that the cluster lacks, and returns the bundle to deploy. `image` is the
/// argument of `--image`; without it, it receives the manifest's reference.
pub async fn pack(
    screen: &Screen,
    client: &Client,
    folder: &Path,
    rung_toml: &[u8],
    image: &mut Option<String>,
    env_file: Option<PathBuf>,
    unmount: &[String],
) -> Result<(Packed, File), Trouble> {
    let source = image.as_deref().map(Source::parse).transpose().map_err(Failure::from)?;
    let mut template = Template::read(rung_toml).map_err(Failure::from)?;
    *image = image.take().or_else(|| template.recipe.reference.clone());
    let mut uploader = Uploader::new(screen, client, folder, template.app(), env_file).await?;
    let mode = template.mode(uploader.container_default);
    if mode != Mode::Container {
        screen.note("the image runs as a plain process; [image] container = true changes that");
    }
    let bundle = Bundle::new(folder, &template.manifest)?;
    let (recipe, early) = (template.recipe.clone(), template.clone());
    // Reports unusable settings before the layers are downloaded.
    let check = move |config: &Config| early.complete(config, &[Digest([0; 32])], mode).map(drop);
    let (config, layers) = uploader.image(source, recipe, (mode, Image::MAX_LAYERS), check).await?;
    template.add_volumes(volumes(client, template.app(), &config, unmount).await?);
    let (packed, file) =
        bundle.pack(&template.complete(&config, &layers, mode).map_err(Failure::from)?)?;
    let warnings = [template.warnings(&config), uploader.finish()].concat();
    Ok((Packed { warnings, ..packed }, file))
}

/// The image's `VOLUME` paths to mount: all for a new app, and otherwise those that it has. A
/// volume would take the rolling deploys and the failover from an app that runs without one.
async fn volumes(
    client: &Client,
    app: &str,
    config: &Config,
    unmount: &[String],
) -> Result<Vec<String>, Failure> {
    let mut dirs = Vec::from_iter(config.volumes.iter().map(|it| it.trim_end_matches('/').into()));
    dirs.retain(|dir: &String| !unmount.iter().any(|it| Path::new(it) == Path::new(dir)));
    if dirs.is_empty() {
        return Ok(dirs);
    }
    let releases = match client.fetch(ListReleases::new(app)).await {
        Err(failure) if failure.code == Code::NotFound => Vec::new(),
        result => result?,
    };
    if releases.iter().any(|it| it.is_current) {
        let stores = client.fetch(ListStores).await?;
        dirs.retain(|dir| stores.iter().any(|it| it.app == app && it.dirs.contains(dir)));
    }
    Ok(dirs)
}

/// The bundle of an app that runs images: its manifest and its error pages.
pub struct Bundle(tempfile::TempDir);

impl Bundle {
    pub fn new(folder: &Path, manifest: &Manifest) -> Result<Self, Failure> {
        Ok(Self(copy_error_pages(folder, manifest)?))
    }

    pub fn pack(self, rung_toml: &str) -> Result<(Packed, File), Failure> {
        fs::write(self.0.path().join(FILE_NAME), rung_toml).map_err(PackError::Write)?;
        let mut file = tempfile::tempfile().map_err(PackError::Write)?;
        Ok((rung_bundle::pack(self.0.path(), &mut file, &Limits::default())?, file))
    }
}

/// Creates the folder that becomes the bundle, with the app's error pages in it.
fn copy_error_pages(folder: &Path, manifest: &Manifest) -> Result<tempfile::TempDir, PackError> {
    let target = tempfile::tempdir().map_err(PackError::Write)?;
    for page in manifest.web.proxy.iter().flat_map(|proxy| proxy.error_pages.values()) {
        let (path, copy) = (folder.join(page), target.path().join(page));
        if !path.is_file() {
            return Err(PackError::ErrorPageMissing(page.clone()));
        }
        let mut bytes = Vec::new();
        let read =
            File::open(&path).and_then(|it| it.take(MAX_PAGE_BYTES + 1).read_to_end(&mut bytes));
        if read.map_err(|source| PackError::Read { path, source })? as u64 > MAX_PAGE_BYTES {
            return Err(PackError::ErrorPageTooLarge(page.clone()));
        }
        let parent = copy.parent().map_or(Ok(()), fs::create_dir_all);
        parent.and_then(|()| fs::write(&copy, bytes)).map_err(PackError::Write)?;
    }
    Ok(target)
}
