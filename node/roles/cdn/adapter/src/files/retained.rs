//! Lists, for the planner of a purge, the deleted files that earlier releases still serve.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use rung_api::Purge;
use rung_control_plane::plans::RetainedFile;
use rung_control_plane::state::AppRecord;
use rung_proto::{Code, Failure};
use tokio::time::{Instant, timeout_at};

use super::Files;
use super::sites::{self, Site};

/// Less than a client waits for the leader. Releases continue to load afterwards.
const LOAD_TIMEOUT: Duration = Duration::from_secs(6);

impl Files {
    /// # Errors
    /// When the purge is of one URL, and a release that may have its file is not loaded in time.
    pub async fn retained(&self, purge: &Purge) -> Result<Vec<RetainedFile>, Failure> {
        let (state, deadline) = (self.host.control.state(), Instant::now() + LOAD_TIMEOUT);
        let mut all = Vec::new();
        for app in state.apps.values() {
            let Some((host, target)) = purged_url(purge, app) else { continue };
            // The sites that are served may not have reached this state yet.
            let site = sites::site(app, &state, self.sites.load().get(&app.name));
            let Some(site) = site else { continue };
            match timeout_at(deadline, self.retained_in(&site, &app.name, host, target)).await {
                Ok(Some(files)) => all.extend(files),
                _ if target.ends_with('*') || site.has_app && !has_extension(target) => {}
                _ => return Err(not_loaded(&app.name)),
            }
        }
        Ok(all)
    }

    async fn retained_in(
        &self,
        site: &Site,
        app: &str,
        host: &str,
        target: &str,
    ) -> Option<Vec<RetainedFile>> {
        // The current release decides which others are needed.
        for _ in 0..2 {
            let Err(releases) = site.retained(target) else { break };
            let loads = Vec::from_iter(releases.into_iter().map(|release| self.load(release)));
            join_all(loads).await;
        }
        let mut files = BTreeMap::new();
        for (name, mount) in site.retained(target).ok()? {
            let file = files.entry(name).or_insert_with_key(|name| RetainedFile {
                app: app.to_owned(),
                name: name.clone(),
                url: format!("{host}{}/{name}", mount.prefix),
                releases: Vec::new(),
            });
            file.releases.push(mount.number);
        }
        Some(files.into_values().collect())
    }
}

/// The host and the path that a purge names in an app's site.
fn purged_url<'a>(purge: &'a Purge, app: &'a AppRecord) -> Option<(&'a str, &'a str)> {
    match purge {
        Purge::App(name) if *name == app.name => Some((&app.manifest()?.domain, "/*")),
        Purge::Url { host, path } => {
            let hosts = app.site_hosts();
            let is_own = |name: &str| hosts.iter().any(|it| it == name);
            (is_own(host) || host.strip_prefix("cdn.").is_some_and(is_own)).then_some((host, path))
        }
        Purge::App(_) | Purge::Tag(_) => None,
    }
}

/// Other URLs are the app's pages, whose routine purges must not fail.
fn has_extension(target: &str) -> bool {
    let path = target.split_once('?').map_or(target, |it| it.0);
    std::path::Path::new(path).extension().is_some()
}

fn not_loaded(app: &str) -> Failure {
    Failure::new(Code::Precondition, "cannot check whether an earlier release serves this URL")
        .because(format!("the leader has not yet unpacked the static files of {app}"))
        .next("repeat the command; to purge only cached responses, append * to the URL")
}
