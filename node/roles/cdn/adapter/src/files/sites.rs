//! Which releases of each app have static files, according to the control state.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use rung_bundle::htaccess::Layout;
use rung_bundle::layer::Part;
use rung_control_plane::State;
use rung_control_plane::decisions::rollout;
use rung_control_plane::state::{AppRecord, ReleaseRecord};
use rung_proto::Digest;
use rung_static::{Mount, Rules};

use super::release::ReleaseFiles;

/// Hexadecimal digits of a release's digest in its URLs.
const VERSION_DIGITS: usize = 12;
/// Releases besides the current one that stay in memory, and whose fingerprinted assets keep their
/// plain URLs without a declaration.
const RECENT_RELEASES: usize = 2;

pub type Site = rung_static::Site<ReleaseFiles>;
/// By the name of the app.
pub type Sites = HashMap<String, Site>;

/// Reuses the files that `before` has loaded.
pub fn of(state: &State, before: &Sites) -> Sites {
    let named =
        |app: &AppRecord| Some((app.name.clone(), site(app, state, before.get(&app.name))?));
    state.apps.values().filter_map(named).collect()
}

pub fn digests(sites: &Sites) -> BTreeSet<Digest> {
    sites.values().flat_map(Site::mounts).map(|mount| mount.release.digest).collect()
}

/// The releases to load ahead of the first request: those of a deploy, and those at the root of a
/// site, for which even the app's own routes would wait.
pub fn needed_soon(sites: &Sites) -> impl Iterator<Item = &Arc<ReleaseFiles>> {
    let mounts = sites.values().flat_map(|site| {
        site.current.iter().filter(|mount| mount.prefix.is_empty()).chain(&site.incoming)
    });
    mounts.map(|mount| &mount.release)
}

/// The value of `CDN_URL`.
pub fn url(release: &ReleaseRecord) -> Option<String> {
    let files = release.manifest.files.as_ref()?;
    if release.manifest.release_files().is_none() {
        return Some(files.path.clone());
    }
    Some(format!("{}/@{}", files.path, version(source(release)?)))
}

pub fn site(app: &AppRecord, state: &State, before: Option<&Site>) -> Option<Site> {
    let current = rollout::serving_release(app, state)
        .or_else(|| app.releases.keys().next_back().copied())?;
    let has_app = app.manifest()?.has_web();
    let (incoming, recent, older) = Default::default();
    let mut site = Site { has_app, current: None, incoming, recent, older };
    for (number, release) in app.stored_releases().iter().rev() {
        let (Some(files), Some(digest)) = (&release.manifest.files, source(release)) else {
            continue;
        };
        let layout = Layout::of(&release.manifest)?;
        let is_running = *number == current || app.runs(*number);
        // A failed deploy does not displace the releases before it.
        let recent = site.recent.iter().filter(|it| app.releases.contains_key(&it.number));
        let is_older = !is_running && recent.count() == RECENT_RELEASES;
        // A release that becomes an older one is not carried over, which frees its memory.
        let known = (before.into_iter())
            .flat_map(|it| it.mounts().filter(|_| !is_older).chain(&it.older))
            .chain(site.mounts())
            .map(|mount| &mount.release)
            .filter(|known| is_older || !known.is_older)
            .find(|known| known.digest == digest && known.layout == layout);
        let mount = Mount {
            release: known.map_or_else(|| ReleaseFiles::new(digest, layout, is_older), Arc::clone),
            number: *number,
            withdrawn: release.withdrawn.clone(),
            version: version(digest),
            prefix: files.path.clone(),
            fallback: files.fallback.clone(),
            fallback_except: files.fallback_except.clone(),
            rules: files.rules.as_deref().map(Rules::new).unwrap_or_default(),
        };
        if *number == current {
            site.current = Some(mount);
        } else if is_running {
            site.incoming.push(mount);
        } else if is_older {
            site.older.push(mount);
        } else {
            site.recent.push(mount);
        }
    }
    // Removing `[static]` also withdraws the files of earlier releases.
    (site.current.is_some() || !site.incoming.is_empty()).then_some(site)
}

fn version(digest: Digest) -> String {
    digest.to_string().chars().take(VERSION_DIGITS).collect()
}

/// The bundle or layer with the static files of a release, once it is built.
fn source(release: &ReleaseRecord) -> Option<Digest> {
    let part = Part::of(&release.manifest.release_files()?.dir);
    if release.manifest.build.is_none() {
        return Some(release.manifest.image.as_ref().map_or(release.digest, |image| image.layer));
    }
    let layers = &release.builds.values().next()?.layers;
    Part::ALL.into_iter().zip(layers).find(|(it, _)| *it == part).map(|(_, layer)| *layer)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An app with five releases, whose digests consist of their numbers.
    fn app(current: u32) -> AppRecord {
        let text = "name = 'a'\ndomain = 'a.test'\n[static]\ndir = 'dist'";
        let manifest = rung_bundle::parse_manifest(text).unwrap();
        let release =
            |n: u8| (n.into(), ReleaseRecord::new(Digest([n; 32]), 1, manifest.clone(), 1));
        let releases = (1..=5).map(release).collect();
        AppRecord { current: Some(current), releases, ..AppRecord::default() }
    }

    fn numbers(mounts: &[Mount<ReleaseFiles>]) -> Vec<u8> {
        mounts.iter().map(|mount| mount.release.digest.0[0]).collect()
    }

    #[test]
    fn a_rolled_back_release_is_served_in_addition_to_the_recent_ones() {
        let mut app = app(4);
        app.rolled_back = app.releases.remove(&5).map(|release| (5, Box::new(release)));
        let site = site(&app, &State::default(), None).unwrap();
        assert_eq!([numbers(&site.recent), numbers(&site.older)], [vec![5, 3, 2], vec![1]]);
    }

    #[test]
    fn a_deploy_keeps_loaded_files_until_their_release_is_no_longer_recent() {
        let mut deploying = app(4);
        deploying.targets.insert("east".to_owned(), 5);
        let during = site(&deploying, &State::default(), None).unwrap();
        let lists = [&during.incoming, &during.recent, &during.older].map(|it| numbers(it));
        assert_eq!(lists, [vec![5], vec![3, 2], vec![1]]);
        let after = site(&app(5), &State::default(), Some(&during)).unwrap();
        assert_eq!([numbers(&after.recent), numbers(&after.older)], [[4, 3], [2, 1]]);
        assert!(Arc::ptr_eq(&after.current.unwrap().release, &during.incoming[0].release));
        assert!(!Arc::ptr_eq(&after.older[0].release, &during.recent[1].release));
        assert!(Arc::ptr_eq(&after.older[1].release, &during.older[0].release));
        let rolled_back = site(&app(1), &State::default(), Some(&during)).unwrap();
        assert!(during.older[0].release.is_older && !rolled_back.current.unwrap().release.is_older);
    }
}
