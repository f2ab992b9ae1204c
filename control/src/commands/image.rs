//! Deploys of images: builds or reads one, uploads its new layers, and packs the manifest.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use rung_bundle::error_pages::MAX_PAGE_BYTES;
use rung_bundle::manifest::FILE_NAME;
use rung_bundle::{Limits, PackError, Packed};
use rung_image::{Engine, Image, ImageError, Layer, Mode, RegistryOptions, Source, Template};
use rung_proto::api::Status;
use rung_proto::{Code, Digest, Failure};
use tokio::sync::watch;

use crate::client::Client;
use crate::meter;
use crate::output::{Screen, Trouble};
use crate::render::text::{bytes, clean};

/// The inputs of the blocking part of a deploy.
struct Job {
    template: Template,
    folder: PathBuf,
    env_file: Option<PathBuf>,
    architecture: String,
    mode: Mode,
}

enum Origin {
    External(Source),
    /// An archive from a container engine.
    Exported(File),
}

/// Uploads the layers that the cluster lacks, and returns the bundle to deploy. `image` is the
/// argument of `--image`; without it, it receives the manifest's reference.
pub async fn pack(
    screen: &Screen,
    client: &Client,
    folder: &Path,
    rung_toml: &[u8],
    image: &mut Option<String>,
    env_file: Option<PathBuf>,
) -> Result<(Packed, File), Trouble> {
    let source = image.as_deref().map(Source::parse).transpose().map_err(Failure::from)?;
    let template = Template::read(rung_toml).map_err(Failure::from)?;
    *image = image.take().or_else(|| template.recipe.reference.clone());
    let platforms = client.get::<Status>("/api/v1/status").await?.cluster.platforms;
    let architecture = rung_image::architecture(&platforms).map_err(Failure::from)?.to_owned();
    let path = format!("/api/v1/roles/web/images/{}", template.app());
    let default: Option<bool> = match client.get(&path).await {
        // An older node reports an unknown path in these ways.
        Err(failure) if failure.code == Code::NotFound => None,
        Err(failure) if failure.to_string().contains("serve that request remotely") => None,
        result => result?,
    };
    let mode = template.mode(default).map_err(Failure::from)?;
    if mode != Mode::Container {
        screen.note("the image runs as a plain process; [image] container = true changes that");
    }
    let bundle_folder = copy_error_pages(folder, &template).map_err(Failure::from)?;
    let job = Job { template, folder: folder.to_owned(), env_file, architecture, mode };
    // This blocks, because the engine shows its own progress and nothing else runs meanwhile.
    let origin = source.map_or_else(|| job.obtain(screen), |it| Ok(Origin::External(it)));
    let origin = origin.map_err(Failure::from)?;
    if let Origin::External(Source::Registry(reference)) = &origin {
        screen.note(&format!("pulling {reference}"));
    }
    let (report, status) = watch::channel("reading the image".to_owned());
    let converting =
        tokio::task::spawn_blocking(move || job.convert(origin, bundle_folder.path(), &report));
    let converted = meter::show(screen, converting, || status.borrow().clone()).await;
    let (mut layers, bundle) =
        converted.map_err(|error| Trouble::internal("cannot read the image", error))??;

    let size = |layers: &[Layer]| bytes(layers.iter().map(|layer| layer.bytes).sum());
    let (count, total) = (layers.len(), size(&layers));
    if mode != Mode::Legacy {
        let digests: Vec<_> = layers.iter().map(|layer| layer.digest).collect();
        // After a failure, all layers are uploaded.
        let stored: Vec<Digest> = client.long_change(&path, &digests).await.unwrap_or_default();
        layers.retain(|layer| !stored.contains(&layer.digest));
    }
    screen.note(&format!(
        "uploading {} of {count} layers, {} of {total}",
        layers.len(),
        size(&layers)
    ));
    for layer in layers {
        super::deploy::upload(screen, client, layer.file, layer.bytes).await?;
    }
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

impl Job {
    /// Builds or locates the image that the manifest specifies.
    fn obtain(&self, screen: &Screen) -> Result<Origin, ImageError> {
        let (recipe, app) = (&self.template.recipe, self.template.app());
        if let Some(dockerfile) = &recipe.dockerfile {
            let engine = Engine::detect()?;
            screen.note(&format!("building {} with {}", clean(dockerfile), engine.name()));
            return engine
                .build(&self.folder, recipe, app, &self.architecture)
                .map(Origin::Exported);
        }
        let name = recipe.reference.as_deref().ok_or(ImageError::NoSource)?;
        let registry = Source::Registry(name.parse()?);
        // As under Compose, a local image takes precedence. Local images are for this machine.
        if rung_image::architecture(&[])? == self.architecture
            && let Ok(engine) = Engine::detect()
            && engine.has(name)
        {
            screen.note(&format!("using the local {name}; `{} pull` updates it", engine.name()));
            return engine.export(name).map(Origin::Exported);
        }
        Ok(Origin::External(registry))
    }

    fn convert(
        &self,
        origin: Origin,
        bundle_folder: &Path,
        status: &watch::Sender<String>,
    ) -> Result<(Vec<Layer>, (Packed, File)), Failure> {
        let Self { template, folder, env_file, architecture, mode } = self;
        let (limits, options) = (Limits::default(), RegistryOptions::from_env());
        let mut image = match origin {
            Origin::External(source) => Image::open(&source, architecture, &options, &limits)?,
            Origin::Exported(file) => {
                Image::from_archive(file, Path::new("the engine's output"), architecture, &limits)?
            }
        };
        // Reports unusable settings before the layers are downloaded.
        template.complete(&image.config, &[Digest([0; 32])], *mode)?;
        let mut tree = image.flatten(&mut |done, total| {
            status.send_replace(meter::fraction("reading the image", done, total));
        })?;
        for (target, path) in &template.recipe.copy {
            tree.copy(&folder.join(path), target)?;
        }
        let mut warnings = template.warnings(&image.config);
        warnings.extend(tree.warning());
        let secrets = env_file.as_ref().filter(|it| it.is_file()).and_then(|it| fs::read(it).ok());
        warnings.extend(secrets.and_then(|secrets| tree.find(&secrets)).map(|path| {
            format!("the image contains the --env-file as /{path}; add it to .dockerignore")
        }));
        status.send_replace("compressing the image".to_owned());
        let layers = tree.write(template.app(), *mode)?;

        let digests: Vec<_> = layers.iter().map(|layer| layer.digest).collect();
        let manifest = template.complete(&image.config, &digests, *mode)?;
        fs::write(bundle_folder.join(FILE_NAME), manifest).map_err(ImageError::Spool)?;
        let mut file = tempfile::tempfile().map_err(ImageError::Spool)?;
        let packed = Packed { warnings, ..rung_bundle::pack(bundle_folder, &mut file, &limits)? };
        Ok((layers, (packed, file)))
    }
}
