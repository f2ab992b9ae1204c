//! Converts images into layers, and uploads those that the cluster lacks.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rung_api::endpoints::{GetContainerDefault, ReuseLayers};
use rung_bundle::Limits;
use rung_image::{
    Config, Engine, Image, ImageError, Layer, LayerCache, Mode, Recipe, RegistryOptions, Source,
    Tree,
};
use rung_proto::{Digest, Failure};
use tokio::sync::watch;

use crate::client::Client;
use crate::commands::deploy;
use crate::output::{Screen, Trouble};
use crate::render::text::{bytes, clean};
use crate::{contexts, meter};

pub struct Uploader<'a> {
    screen: &'a Screen,
    client: &'a Client,
    /// The cluster's default for `[image] container`.
    pub container_default: bool,
    converter: Converter,
    used: Vec<Digest>,
}

/// The blocking part.
#[derive(Default)]
struct Converter {
    app: String,
    folder: PathBuf,
    env_file: Option<PathBuf>,
    architecture: String,
    /// Has only layers that the cluster stores.
    cache: LayerCache,
    warnings: Vec<String>,
}

enum Origin {
    External(Source),
    /// An archive from a container engine.
    Exported(File),
}

fn cache_path(app: &str) -> Option<PathBuf> {
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache"));
    let directory = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home)?;
    Some(directory.join(format!("rung/layers/{app}.json")))
}

impl<'a> Uploader<'a> {
    pub async fn new(
        screen: &'a Screen,
        client: &'a Client,
        folder: &Path,
        app: &str,
        env_file: Option<PathBuf>,
    ) -> Result<Self, Failure> {
        let platforms = client.status().await?.cluster.platforms;
        let architecture = rung_image::architecture(&platforms)?.to_owned();
        let container_default = client.fetch(GetContainerDefault::new(app)).await? == Some(true);
        let cache =
            cache_path(app).and_then(|path| serde_json::from_slice(&fs::read(path).ok()?).ok());
        let (app, folder, cache) = (app.to_owned(), folder.to_owned(), cache.unwrap_or_default());
        let converter =
            Converter { app, folder, env_file, architecture, cache, warnings: Vec::new() };
        let mut uploader = Self { screen, client, container_default, converter, used: Vec::new() };
        let stored = uploader.stored(uploader.converter.cache.digests().collect()).await;
        uploader.converter.cache.retain(&stored);
        Ok(uploader)
    }

    /// After a failure, all layers are uploaded.
    async fn stored(&self, digests: Vec<Digest>) -> Vec<Digest> {
        if digests.is_empty() {
            return Vec::new();
        }
        let digests = digests.into_iter().collect();
        self.client.call(ReuseLayers::new(&self.converter.app), &digests).await.unwrap_or_default()
    }

    /// Uploads `source`, or else the image of `recipe`, in a mode and a maximum number of layers.
    pub async fn image(
        &mut self,
        source: Option<Source>,
        recipe: Recipe,
        form: (Mode, usize),
        check: impl FnOnce(&Config) -> Result<(), ImageError> + Send + 'static,
    ) -> Result<(Config, Vec<Digest>), Trouble> {
        // This blocks, because the engine shows its own progress and nothing else runs meanwhile.
        let origin = source.map_or_else(|| self.obtain(&recipe), |it| Ok(Origin::External(it)));
        let origin = origin.map_err(Failure::from)?;
        if let Origin::External(Source::Registry(reference)) = &origin {
            self.screen.note(&format!("pulling {reference}"));
        }
        let (report, status) = watch::channel("reading the image".to_owned());
        let mut converter = std::mem::take(&mut self.converter);
        let converting = tokio::task::spawn_blocking(move || {
            let mut image = converter.open(origin)?;
            check(&image.config)?;
            let layers = converter.convert(&mut image, &recipe, form, &report)?;
            Ok::<_, Failure>((converter, image.config, layers))
        });
        let converted = meter::show(self.screen, converting, || status.borrow().clone()).await;
        let (converter, config, layers) =
            converted.map_err(|error| Trouble::internal("cannot read the image", error))??;
        self.converter = converter;
        Ok((config, self.upload(layers).await?))
    }

    /// Uploads one layer with local paths, given by their path in it.
    pub async fn files(
        &mut self,
        paths: &BTreeMap<String, String>,
    ) -> Result<Option<Digest>, Failure> {
        if paths.is_empty() {
            return Ok(None);
        }
        let (Converter { app, folder, cache, warnings, .. }, mut tree) =
            (&mut self.converter, Tree::new(&Limits::default())?);
        paths.iter().try_for_each(|(target, path)| tree.copy(&folder.join(path), target))?;
        warnings.extend(tree.warning());
        let layers = tree.write(app, Mode::Container, 1, cache)?;
        Ok(self.upload(layers).await?.pop())
    }

    async fn upload(&mut self, mut layers: Vec<Layer>) -> Result<Vec<Digest>, Failure> {
        let size = |layers: &[Layer]| bytes(layers.iter().map(|layer| layer.bytes).sum());
        let digests = |layers: &[Layer]| Vec::from_iter(layers.iter().map(|layer| layer.digest));
        let (all, total) = (digests(&layers), size(&layers));
        layers.retain(|layer| layer.file.is_some());
        let stored = self.stored(digests(&layers)).await;
        layers.retain(|layer| !stored.contains(&layer.digest));
        self.screen.note(&format!(
            "uploading {} of {} layers, {} of {total}",
            layers.len(),
            all.len(),
            size(&layers)
        ));
        for (file, bytes) in layers.into_iter().filter_map(|it| Some((it.file?, it.bytes))) {
            deploy::upload(self.screen, self.client, file, bytes).await?;
        }
        self.used.extend(&all);
        Ok(all)
    }

    /// Saves the cache, and returns the warnings.
    pub fn finish(self) -> Vec<String> {
        let Converter { app, mut cache, warnings, .. } = self.converter;
        cache.retain(&self.used);
        if let (Some(path), Ok(text)) = (cache_path(&app), serde_json::to_string(&cache)) {
            // Without it, the next deploy is only slower.
            let _ = contexts::write_private(&path, &text);
        }
        warnings
    }

    /// Builds or locates the image that a recipe specifies.
    fn obtain(&self, recipe: &Recipe) -> Result<Origin, ImageError> {
        let Converter { app, folder, architecture, .. } = &self.converter;
        if let Some(dockerfile) = &recipe.dockerfile {
            let engine = Engine::detect()?;
            self.screen.note(&format!("building {} with {}", clean(dockerfile), engine.name()));
            return engine.build(folder, recipe, app, architecture).map(Origin::Exported);
        }
        let name = recipe.reference.as_deref().ok_or(ImageError::NoSource)?;
        let registry = Source::Registry(name.parse()?);
        // As under Compose, a local image takes precedence. Local images are for this machine.
        if rung_image::architecture(&[])? == architecture
            && let Ok(engine) = Engine::detect()
            && engine.has(name)
        {
            self.screen
                .note(&format!("using the local {name}; `{} pull` updates it", engine.name()));
            return engine.export(name).map(Origin::Exported);
        }
        Ok(Origin::External(registry))
    }
}

impl Converter {
    fn open(&self, origin: Origin) -> Result<Image, ImageError> {
        let (architecture, limits) = (&self.architecture, &Limits::default());
        match origin {
            Origin::External(source) => {
                Image::open(&source, architecture, &RegistryOptions::from_env(), limits)
            }
            Origin::Exported(file) => {
                Image::from_archive(file, Path::new("the engine's output"), architecture, limits)
            }
        }
    }

    fn convert(
        &mut self,
        image: &mut Image,
        recipe: &Recipe,
        (mode, max_layers): (Mode, usize),
        status: &watch::Sender<String>,
    ) -> Result<Vec<Layer>, ImageError> {
        let Self { app, folder, env_file, cache, warnings, .. } = self;
        let static_dir = recipe.static_dir.as_deref();
        let input = format!("{app} {mode:?} {max_layers} {static_dir:?} {}", image.fingerprint());
        let mut convert = |cache: &mut LayerCache| {
            let mut tree = image.flatten(&mut |done, total| {
                status.send_replace(meter::fraction("reading the image", done, total));
            })?;
            for (target, path) in &recipe.copy {
                tree.copy(&folder.join(path), target)?;
            }
            if let Some(dir) = static_dir {
                tree.set_static_dir(dir)?;
            }
            warnings.extend(tree.warning());
            let secrets =
                env_file.as_ref().filter(|it| it.is_file()).and_then(|it| fs::read(it).ok());
            warnings.extend(secrets.and_then(|secrets| tree.find(&secrets)).map(|path| {
                format!("the image contains the --env-file as /{path}; add it to .dockerignore")
            }));
            status.send_replace("compressing the image".to_owned());
            tree.write(app, mode, max_layers, cache)
        };
        if recipe.copy.is_empty() {
            cache.get_or(input.as_bytes(), convert)
        } else {
            convert(cache)
        }
    }
}
