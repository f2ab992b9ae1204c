//! `ctl deploy --image`: uploads an image as a layer, and packs the manifest that names it.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use rung_bundle::error_pages::MAX_PAGE_BYTES;
use rung_bundle::manifest::FILE_NAME;
use rung_bundle::{Limits, PackError, Packed};
use rung_image::{Flattened, Image, ImageError, Progress, RegistryOptions, Source, Template};
use rung_proto::Failure;
use rung_proto::api::Status;
use tokio::sync::watch;

use crate::client::Client;
use crate::meter;
use crate::output::{Screen, Trouble};
use crate::render::text::bytes;

struct Converted {
    layer: (Flattened, File),
    bundle: (Packed, File),
}

/// Uploads the image's layer and returns the bundle to deploy. Only error pages are read
/// from `folder`.
pub async fn pack(
    screen: &Screen,
    client: &Client,
    folder: &Path,
    rung_toml: &[u8],
    image: &str,
) -> Result<(Packed, File), Trouble> {
    let source = Source::parse(image).map_err(Failure::from)?;
    let template = Template::read(rung_toml).map_err(Failure::from)?;
    let platforms = client.get::<Status>("/api/v1/status").await?.cluster.platforms;
    let architecture = rung_image::architecture(&platforms).map_err(Failure::from)?.to_owned();
    let bundle_folder = copy_error_pages(folder, &template).map_err(Failure::from)?;
    if let Source::Registry(reference) = &source {
        screen.note(&format!("pulling {reference}"));
    }
    let (report, status) = watch::channel("reading the image".to_owned());
    let converting = tokio::task::spawn_blocking(move || {
        convert(&source, &architecture, &template, bundle_folder.path(), &mut |progress| {
            report.send_replace(match progress {
                Progress::Reading { layer, layers, size } => {
                    format!("reading layer {layer} of {layers}, {}", bytes(size))
                }
                Progress::Compressing => "compressing the image".to_owned(),
            });
        })
    });
    let converted = meter::show(screen, converting, || status.borrow().clone()).await;
    let Converted { layer: (layer, file), bundle } =
        converted.map_err(|error| Trouble::internal("cannot read the image", error))??;
    screen.note(&format!("flattened the image: {} entries, {}", layer.entries, bytes(layer.bytes)));
    super::deploy::upload(screen, client, file, layer.bytes).await?;
    Ok(bundle)
}

/// Creates the folder that becomes the bundle, with the app's error pages in it.
fn copy_error_pages(folder: &Path, template: &Template) -> Result<tempfile::TempDir, PackError> {
    let target = tempfile::tempdir().map_err(PackError::Write)?;
    for page in template.error_pages() {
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

fn convert(
    source: &Source,
    architecture: &str,
    template: &Template,
    folder: &Path,
    progress: &mut dyn FnMut(Progress),
) -> Result<Converted, Failure> {
    let (limits, options) = (Limits::default(), RegistryOptions::from_env());
    let mut image = Image::open(source, architecture, &options, &limits)?;
    // Reports unusable settings before the layers are downloaded.
    template.complete(&image.config, rung_proto::Digest([0; 32]))?;
    let mut layer_file = tempfile::tempfile().map_err(ImageError::Spool)?;
    let layer = image.flatten(template.app(), &mut layer_file, progress)?;

    let manifest = template.complete(&image.config, layer.digest)?;
    fs::write(folder.join(FILE_NAME), manifest).map_err(ImageError::Spool)?;
    let mut file = tempfile::tempfile().map_err(ImageError::Spool)?;
    let mut packed = rung_bundle::pack(folder, &mut file, &limits)?;
    packed.warnings = [layer.warnings.clone(), template.warnings(&image.config)].concat();
    Ok(Converted { layer: (layer, layer_file), bundle: (packed, file) })
}
