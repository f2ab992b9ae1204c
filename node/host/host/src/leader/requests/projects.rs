//! Seals the values of a Compose project's services.
//!
//! A variable's name is a keyed hash of its content. So the manifest shows whether a service has
//! changed, without allowing guesses at its secrets, and a rollback finds its earlier values.

use rung_bundle::Manifest;
use rung_bundle::manifest::project::{Execution, Login, MountSource, Project, SEALED_PREFIX};
use rung_control_plane::plans::{Executions, merge_env};
use rung_control_plane::state::command::Environment;
use rung_control_plane::state::sealed::Sealed;
use rung_control_plane::state::secrets::env_purpose;
use rung_proto::{Code, Failure, encoding};

use super::LeaderRequests;
use crate::cluster::access;

impl LeaderRequests {
    /// Opens the app's sealed services, and adds the `values` of a new release.
    pub(super) fn executions(
        &self,
        manifest: &Manifest,
        values: &Environment,
    ) -> Result<Executions, Failure> {
        let (_, stored) = self.variables(&manifest.name, false)?;
        let services = manifest.project.iter().flat_map(|it| &it.services);
        let new = services.filter_map(|(name, it)| Some((&it.sealed, values.get(name)?)));
        let all = stored.iter().chain(new);
        Ok(all
            .filter_map(|(name, it)| Some((name.clone(), serde_json::from_str(it).ok()?)))
            .collect())
    }

    /// Like [`Self::seal_env`], for `values` by service.
    pub(super) fn seal_project(
        &self,
        app: &str,
        project: &mut Project,
        values: &Environment,
    ) -> Result<Option<(Sealed, Vec<String>)>, Failure> {
        let (key, (_, old), state) =
            (self.key()?, self.variables(app, false)?, self.control.state());
        let mut new = old.clone();
        new.retain(|name, _| !name.starts_with(SEALED_PREFIX));
        let services = project.services.iter_mut().map(|(name, it)| (name, &mut it.sealed));
        for (name, sealed) in
            services.chain(project.stores.iter_mut().map(|(name, it)| (name, &mut it.sealed)))
        {
            let missing =
                || Failure::new(Code::Usage, format!("the request has no values for {name}"));
            let value = values.get(name).ok_or_else(missing)?;
            *sealed = format!(
                "{SEALED_PREFIX}{}",
                access::fingerprint(&key, &format!("service\0{app}\0{value}"))
            );
            new.insert(sealed.clone(), value.clone());
        }
        new = merge_env(new, &Environment::new(), &[])?;
        // Those of earlier releases are retained as far as they fit, the newest first.
        let releases = state.apps.get(app).into_iter().flat_map(|it| it.releases.values().rev());
        for earlier in releases.filter_map(|it| it.manifest.project.as_ref()) {
            let retained =
                earlier.sealed_names().filter_map(|it| Some((it.clone(), old.get(it)?.clone())));
            new = merge_env(new.clone(), &retained.collect(), &[]).unwrap_or(new);
        }
        let has_news = project.sealed_names().any(|name| !old.contains_key(name));
        let sealed = key.seal(&env_purpose(app), &encoding::encode(&new));
        Ok(has_news.then(|| (sealed, new.into_keys().collect())))
    }
}

/// The values in a variable that are masked in an app's output.
pub(super) fn secrets_in((name, value): (String, String)) -> Vec<String> {
    if !name.starts_with(SEALED_PREFIX) {
        return vec![value];
    }
    let Ok(execution) = serde_json::from_str::<Execution>(&value) else {
        return Vec::from_iter(
            serde_json::from_str::<Login>(&value).ok().and_then(|it| it.password),
        );
    };
    let files = execution.options.mounts.into_iter().filter_map(|mount| match mount.source {
        MountSource::Text { content, .. } => Some(content.trim().to_owned()),
        _ => None,
    });
    execution.env.into_values().chain(files).collect()
}
