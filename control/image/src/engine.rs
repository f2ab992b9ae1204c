//! Builds and exports images with a container engine on this machine.

use std::fs::File;
use std::io::{self, Seek};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::{ImageError, Recipe, Secret, oci};

/// The advice for a machine without a working engine.
pub const INSTALL_ENGINE: &str = "start Docker, or install Podman or Buildah: `sudo apt install \
    podman`, `sudo dnf install podman`, or on macOS `brew install podman`";

const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// A program that builds Dockerfiles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Engine {
    Docker,
    Podman,
    Buildah,
}

/// Why no engine produced the image.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    #[error("no container engine works on this machine: {}", .0.join("; "))]
    Unavailable(Vec<String>),
    #[error("RUNG_ENGINE is {0:?}, but must be docker, podman or buildah")]
    Unknown(String),
    #[error("{0} is not installed")]
    Missing(&'static str),
    #[error("cannot run `{0}`: {1}")]
    Run(String, #[source] io::Error),
    #[error("`{0}` failed with {1}")]
    Failed(String, ExitStatus),
}

impl Engine {
    /// The first engine that responds, or the one in `RUNG_ENGINE`. A client without its daemon
    /// does not count.
    ///
    /// # Errors
    /// When there is none.
    pub fn detect() -> Result<Self, EngineError> {
        let wanted = std::env::var("RUNG_ENGINE").unwrap_or_default();
        let mut problems = Vec::new();
        for engine in [Self::Docker, Self::Podman, Self::Buildah] {
            if wanted.is_empty() || wanted == engine.name() {
                match engine.probe(&["info"]) {
                    Ok(()) => return Ok(engine),
                    Err(error) => problems.push(error.to_string()),
                }
            }
        }
        Err(match problems.is_empty() {
            true => EngineError::Unknown(wanted),
            false => EngineError::Unavailable(problems),
        })
    }

    /// The name of its program.
    pub fn name(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Buildah => "buildah",
        }
    }

    /// Whether the image is in the engine's local store.
    pub fn has(self, image: &str) -> bool {
        self.probe(&["inspect", "--type", "image", "--", image]).is_ok()
    }

    /// Builds a recipe whose paths are relative to `folder`, and returns the image's archive.
    /// The engine's output goes to standard error.
    ///
    /// # Errors
    /// When a path does not exist, or the build fails.
    pub fn build(
        self,
        folder: &Path,
        recipe: &Recipe,
        app: &str,
        architecture: &str,
    ) -> Result<File, ImageError> {
        let locate = |path: Option<&str>, default| {
            let path = folder.join(path.unwrap_or(default));
            let absolute = path.metadata().and_then(|_| std::path::absolute(&path));
            absolute.map_err(|source| ImageError::Input { path, source })
        };
        // The first tag protects the cache from pruning. The second one distinguishes this build
        // from concurrent ones.
        let name = format!("localhost/rung/{app}");
        let tag = format!("{name}:{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos());
        let mut build = self.command(&["build", "--tag", &name, "--tag", &tag, "--file"]);
        build.arg(locate(recipe.dockerfile.as_deref(), "Dockerfile")?);
        // The OCI format has neither HEALTHCHECK nor SHELL. Podman may be installed as `docker`.
        build.env("BUILDAH_FORMAT", "docker").env("BUILDAH_LAYERS", "true").current_dir(folder);
        // Otherwise buildx's container driver leaves the image in its cache. The legacy builder
        // does not have the option.
        if self == Self::Docker && self.probe(&["build", "--load", "--help"]).is_ok() {
            build.arg("--load");
        }
        if self.needs_buildkit(recipe) {
            build.env("DOCKER_BUILDKIT", "1");
        }
        for (index, (id, secret)) in recipe.secrets.iter().enumerate() {
            let variable = format!("RUNG_BUILD_SECRET_{index}");
            match secret {
                Secret::File(path) => {
                    build.arg(format!("--secret=id={id},src={}", locate(Some(path), "")?.display()))
                }
                Secret::Env(name) => build.arg(format!("--secret=id={id},env={name}")),
                Secret::Value(value) => {
                    build.env(&variable, value).arg(format!("--secret=id={id},env={variable}"))
                }
            };
        }
        build.args(recipe.ssh.iter().map(|it| format!("--ssh={}", it.trim_end_matches('='))));
        if self == Self::Buildah && std::env::var_os("BUILDAH_ISOLATION").is_none() {
            // The only mode that also works inside a container, as in CI.
            build.args(["--isolation", "chroot"]);
        }
        if architecture != oci::architecture(&[])? {
            build.arg(format!("--platform=linux/{architecture}"));
        }
        build.args(recipe.target.iter().map(|target| format!("--target={target}")));
        build.args(recipe.args.iter().map(|(name, value)| format!("--build-arg={name}={value}")));
        let status = build.arg(locate(recipe.context.as_deref(), ".")?).status();
        self.check("build", status)?;
        let archive = self.export(&tag);
        // A leftover tag is harmless.
        let _ = self.probe(&["rmi", &tag]);
        archive
    }

    /// Writes an image from the engine's store to an unnamed file.
    ///
    /// # Errors
    /// When the engine or the disk fails.
    pub fn export(self, image: &str) -> Result<File, ImageError> {
        let mut file = tempfile::tempfile().map_err(ImageError::Spool)?;
        // Without a tag, Docker would export every image of that name.
        let has_tag = image.rsplit('/').next().is_some_and(|name| name.contains(':'));
        let image = format!("{image}{}", if has_tag { "" } else { ":latest" });
        let arguments: &[&str] = match self {
            Self::Buildah => &["push", "--quiet", "--", &image, "docker-archive:/dev/stdout"],
            Self::Docker | Self::Podman => &["save", "--", &image],
        };
        let out = file.try_clone().map_err(ImageError::Spool)?;
        self.check(arguments[0], self.command(arguments).stdout(out).status())?;
        file.rewind().map_err(ImageError::Spool)?;
        Ok(file)
    }

    /// Before version 23, Docker defaults to the legacy builder, which has no `RUN --mount`.
    /// Other builds use the default, because later versions need the buildx plugin otherwise.
    fn needs_buildkit(self, recipe: &Recipe) -> bool {
        self == Self::Docker && !(recipe.secrets.is_empty() && recipe.ssh.is_empty())
    }

    fn command(self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.name());
        command.args(arguments).stdin(Stdio::null()).stdout(io::stderr());
        command
    }

    /// Runs a quick command without output.
    fn probe(self, arguments: &[&str]) -> Result<(), EngineError> {
        let child = self.command(arguments).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let status = child.and_then(|mut child| {
            let started = Instant::now();
            while started.elapsed() < PROBE_TIMEOUT {
                if let Some(status) = child.try_wait()? {
                    return Ok(status);
                }
                std::thread::sleep(PROBE_INTERVAL);
            }
            child.kill()?;
            child.wait().and(Err(io::ErrorKind::TimedOut.into()))
        });
        self.check(arguments[0], status)
    }

    fn check(self, verb: &str, status: io::Result<ExitStatus>) -> Result<(), EngineError> {
        let command = format!("{} {verb}", self.name());
        Err(match status {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => EngineError::Failed(command, status),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                EngineError::Missing(self.name())
            }
            Err(error) => EngineError::Run(command, error),
        })
    }
}

#[test]
fn docker_needs_buildkit_for_secrets_and_ssh() {
    let secrets = [("key".to_owned(), Secret::Env("KEY".to_owned()))].into();
    let ssh = vec!["default".to_owned()];
    assert!(Engine::Docker.needs_buildkit(&Recipe { secrets, ..Recipe::default() }));
    assert!(Engine::Docker.needs_buildkit(&Recipe { ssh, ..Recipe::default() }));
    assert!(!Engine::Docker.needs_buildkit(&Recipe::default()));
}
