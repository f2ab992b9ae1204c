//! Combines a service with its image, by Docker's rules.

use std::path::{Path, PathBuf};

use rung_bundle::manifest::project::{Execution, Mount};
use rung_bundle::manifest::{Container, Healthcheck, signal};
use rung_compose::Service;
use rung_image::{Config, Recipe, Secret};
use rung_proto::Failure;

use super::invalid;

const DEFAULT_CHECK_MS: u64 = 30_000;
const DEFAULT_RETRIES: u32 = 3;

pub fn recipe(service: &Service) -> Recipe {
    let Some(build) = service.build.clone() else {
        return Recipe { reference: service.image.clone(), ..Recipe::default() };
    };
    let dockerfile =
        Path::new(&build.context).join(build.dockerfile.as_deref().unwrap_or("Dockerfile"));
    let secrets = service.build_secrets.clone().into_iter();
    Recipe {
        dockerfile: Some(dockerfile.display().to_string()),
        context: Some(build.context),
        target: build.target,
        args: build.args.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
        secrets: secrets
            .filter_map(|(id, it)| {
                Some((id, it.file.map(Secret::File).or(it.content.map(Secret::Value))?))
            })
            .collect(),
        ssh: build.ssh,
        ..Recipe::default()
    }
}

/// Also gives the service a volume for each `VOLUME` of the image that it does not mount.
pub fn complete(name: &str, service: &mut Service, image: &Config) -> Result<Execution, Failure> {
    for path in &image.volumes {
        let target =
            PathBuf::from_iter(Path::new("/").join(path).components()).display().to_string();
        if service.options.mounts.iter().all(|it| it.target != target) {
            let source = service.anonymous_volume(name, &target);
            service.options.mounts.push(Mount { target, source, is_read_only: false });
        }
    }
    service.options.mounts.sort_by_key(|it| it.target.len());
    let start_period_ms = u64::try_from(image.healthcheck.start_period / 1_000_000).unwrap_or(0);
    service.placement.start_timeout_ms += start_period_ms;
    let (healthcheck, service) = (healthcheck(service, image), service.clone());
    // Another entry point discards the image's command.
    let inherited = service.entrypoint.is_none().then(|| image.command.clone());
    let command = service.command.filter(|it| !it.is_empty()).or(inherited).unwrap_or_default();
    let entrypoint = service.entrypoint.unwrap_or_else(|| image.entrypoint.clone());
    let entrypoint = Vec::from_iter(entrypoint.into_iter().skip_while(String::is_empty));
    if entrypoint.is_empty() && command.is_empty() {
        return Err(invalid(format!("neither {name} nor its image has a command")));
    }
    let or = |own: Option<String>, default: &str| {
        own.filter(|it| !it.is_empty()).unwrap_or_else(|| default.to_owned())
    };
    let stop_signal = or(service.stop_signal, &or(Some(image.stop_signal.clone()), "TERM"));
    let (user, stop_signal) =
        (or(service.user, &image.user), signal(&stop_signal).map_err(invalid)?);
    Ok(Execution {
        command,
        env: image.env.clone().into_iter().chain(service.environment).collect(),
        workdir: or(service.workdir, &image.workdir),
        container: Container { user, entrypoint, healthcheck, stop_signal, ..Container::default() },
        options: service.options,
    })
}

fn healthcheck(service: &Service, image: &Config) -> Option<Healthcheck> {
    let (own, image) = (&service.healthcheck, &image.healthcheck);
    let command = match own.test.as_deref() {
        _ if own.disable.0 => return None,
        None | Some([]) => image.test.clone()?,
        Some([kind, words @ ..]) if kind == "CMD" => words.to_vec(),
        Some([kind, words @ ..]) if kind == "CMD-SHELL" => {
            [&["/bin/sh", "-c"].map(String::from), words].concat()
        }
        Some(_) => return None,
    };
    // Zero selects the default.
    let time = |own: Option<u64>, nanoseconds: i64| {
        let times = [own, u64::try_from(nanoseconds / 1_000_000).ok()];
        times.into_iter().flatten().find(|it| *it > 0).unwrap_or(DEFAULT_CHECK_MS)
    };
    let retries = [own.retries.map(|it| it.0 as u32), u32::try_from(image.retries).ok()];
    Some(Healthcheck {
        command,
        interval_ms: time(own.interval.map(|it| it.0), image.interval),
        timeout_ms: time(own.timeout.map(|it| it.0), image.timeout),
        retries: retries.into_iter().flatten().find(|it| *it > 0).unwrap_or(DEFAULT_RETRIES),
    })
}
