//! Chooses the catalog for a point in time, and the part of it that a restore needs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use rung_api::app_of_database;
use rung_control_plane::queries::restore::is_damage;
use rung_control_plane::state::AppRecord;
use rung_control_plane::state::restore::{BackedUpStore, Restore};
use rung_control_plane::state::store_variables::IMPLIED_QUEUE_FORMAT;
use rung_control_plane::state::words::utc;
use rung_host::cluster::protocol::{RestoreRequest, SecretVariables};
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Digest, Failure};
use rung_repository::Repository;

use crate::catalog::BUNDLES;
use crate::{Catalog, CatalogStore};

/// The first catalog is uploaded a little after the first data, and clocks differ.
const SLACK_MS: u64 = 60_000;
/// How many catalogs are searched for an app that was removed.
const MAX_SEARCHED: usize = 500;

/// The intact catalogs up to a time, the newest first.
pub(super) struct Catalogs<'a> {
    repository: &'a Repository,
    at_ms: Option<u64>,
    /// The times that have not been read, the oldest first.
    remaining: Vec<u64>,
    /// Reports the first damaged catalog that was passed over.
    pub fallback: Option<String>,
}

impl<'a> Catalogs<'a> {
    pub async fn list(repository: &'a Repository, at_ms: Option<u64>) -> Result<Self, Failure> {
        let mut remaining = Catalog::times(repository).await?;
        let chosen = choose(&remaining, at_ms, now_ms())?;
        remaining.retain(|time| *time <= chosen);
        remaining.drain(..remaining.len().saturating_sub(MAX_SEARCHED));
        Ok(Self { repository, at_ms, remaining, fallback: None })
    }

    /// Fails if no intact catalog remains.
    pub async fn next(&mut self) -> Result<Catalog, Failure> {
        let mut damaged = None;
        while let Some(time) = self.remaining.pop() {
            match Catalog::load(self.repository, time).await {
                Err(failure) if is_damage(&failure) => damaged = damaged.or(Some((time, failure))),
                loaded => {
                    if let Some((skipped, _)) = damaged {
                        self.fallback.get_or_insert(format!(
                            "the catalog of {} is damaged, so changes of the configuration after {} may be missing",
                            utc(skipped), utc(time)
                        ));
                    }
                    return loaded;
                }
            }
        }
        Err(damaged
            .map_or_else(|| Failure::new(Code::NotFound, "there is no older catalog"), |it| it.1))
    }
}

fn choose(times: &[u64], at_ms: Option<u64>, now_ms: u64) -> Result<u64, Failure> {
    let (Some(first), Some(last)) = (times.first(), times.last()) else {
        return Err(Failure::new(Code::NotFound, "the target holds no backup yet")
            .because("the cluster has not uploaded its configuration"));
    };
    let Some(at_ms) = at_ms else { return Ok(*last) };
    let why = if at_ms.saturating_add(SLACK_MS) < *first {
        format!("the oldest backup is from {}", utc(*first))
    } else if at_ms > now_ms.max(*last).saturating_add(SLACK_MS) {
        "that time is in the future".to_owned()
    } else {
        return Ok(*times.iter().rfind(|time| **time <= at_ms).unwrap_or(first));
    };
    Err(Failure::new(Code::NotFound, format!("there is no backup of {}", utc(at_ms)))
        .because(why)
        .next("choose another time, or omit --at for the newest point"))
}

/// Refuses a time at which a store cannot be restored. A time after its newest point means that
/// point.
pub(super) fn check_time(
    store: &str,
    ranges: &[RangeInclusive<u64>],
    at_ms: Option<u64>,
) -> Result<(), Failure> {
    let Some(newest) = ranges.last() else {
        return Err(Failure::new(Code::NotFound, format!("{store} has no backup yet"))
            .because("its first upload has not finished"));
    };
    let is_missing =
        |at_ms: &u64| at_ms < newest.end() && !ranges.iter().any(|it| it.contains(at_ms));
    let Some(at_ms) = at_ms.filter(is_missing) else { return Ok(()) };
    let describe = |it: &RangeInclusive<u64>| format!("{} to {}", utc(*it.start()), utc(*it.end()));
    let periods: Vec<String> = ranges.iter().map(describe).collect();
    Err(Failure::new(Code::NotFound, format!("{store} cannot be restored to {}", utc(at_ms)))
        .because(format!("its backup covers {}", periods.join(", ")))
        .next("choose another time with --at"))
}

/// The catalog from which an app or a database is restored. Without a time, it is the last one
/// before the app was removed.
pub(super) async fn catalog_with(
    catalogs: &mut Catalogs<'_>,
    name: &str,
) -> Result<Catalog, Failure> {
    let at_ms = catalogs.at_ms;
    // Stores outlive their app, so an earlier catalog may have the app that they belonged to.
    let mut only_stores: Option<Catalog> = None;
    while !catalogs.remaining.is_empty() {
        let catalog = match catalogs.next().await {
            Err(failure) if only_stores.is_some() && !super::is_transient(&failure) => break,
            loaded => loaded?,
        };
        let is_same =
            |store: &CatalogStore| stores_of(&catalog, name).any(|it| it.folder == store.folder);
        if only_stores.as_ref().is_some_and(|newer| !stores_of(newer, name).any(is_same)) {
            break;
        }
        if catalog.apps.contains_key(name) {
            return Ok(catalog);
        }
        if only_stores.is_none() && stores_of(&catalog, name).next().is_some() {
            only_stores = Some(catalog);
        }
        if at_ms.is_some() {
            break;
        }
    }
    only_stores.ok_or_else(|| {
        let when = at_ms.map(|ms| format!(" at {}", utc(ms))).unwrap_or_default();
        Failure::new(Code::NotFound, format!("the backup has no app or database {name}{when}"))
            .next("check the name, or specify a time at which it existed with --at")
    })
}

pub(super) fn stores_of<'a>(
    catalog: &'a Catalog,
    name: &'a str,
) -> impl Iterator<Item = &'a CatalogStore> {
    catalog.stores.values().filter(move |it| it.owner == name || app_of_database(&it.owner) == name)
}

/// The apps of a catalog, and the owners of its stores without an app.
pub(super) fn names(catalog: &Catalog) -> BTreeSet<String> {
    let owners = catalog.stores.values().map(|store| app_of_database(&store.owner).to_owned());
    catalog.apps.keys().cloned().chain(owners).collect()
}

pub(super) async fn stored_bundles(repository: &Repository) -> Result<BTreeSet<Digest>, Failure> {
    let entries = repository.list(BUNDLES).await?;
    Ok(entries.iter().filter_map(|entry| entry.name.strip_prefix(BUNDLES)?.parse().ok()).collect())
}

/// The request that restores `name`. It omits earlier releases whose bundles are not `stored`.
pub(super) fn request(
    catalog: &Catalog,
    name: &str,
    at_ms: Option<u64>,
    stored: &BTreeSet<Digest>,
) -> RestoreRequest {
    let store = |store: &CatalogStore| BackedUpStore {
        further: store.owner.strip_prefix(&format!("{name}_")).map(str::to_owned),
        kind: store.kind,
        folder: store.folder.clone(),
        postgres: store.postgres.clone(),
        replica_count: store.replica_count,
        has_bare_url: store.has_bare_url,
    };
    let mut restore = Restore {
        original: name.to_owned(),
        name: name.to_owned(),
        at_ms,
        app: catalog.apps.get(name).cloned(),
        stores: stores_of(catalog, name).map(store).collect(),
        bundles: BTreeSet::new(),
        accept_data_loss: false,
        confirm_fenced: false,
        only_lost: false,
        points: BTreeMap::new(),
        notes: Vec::new(),
        missing: Vec::new(),
    };
    keep_releases(&mut restore, |digest| stored.contains(&digest));
    if catalog.format < IMPLIED_QUEUE_FORMAT {
        restore.app.iter_mut().for_each(AppRecord::keep_implied_queue);
    }
    let variables = SecretVariables(catalog.secrets.env.get(name).cloned().unwrap_or_default());
    let mut passwords = catalog.secrets.passwords.clone();
    passwords.retain(|it, _| it.split('/').any(|it| it == name || app_of_database(it) == name));
    RestoreRequest {
        restore,
        variables,
        passwords: SecretVariables(passwords),
        choice: None,
        share_stores: false,
        source: None,
        dry_run: false,
        requested_by: String::new(),
    }
}

/// Keeps the current release, and the others if all their digests are wanted.
pub(super) fn keep_releases(restore: &mut Restore, is_wanted: impl Fn(Digest) -> bool) {
    let Some(app) = &mut restore.app else { return };
    let current = app.current;
    app.releases.retain(|number, it| Some(*number) == current || it.digests().all(&is_wanted));
    restore.bundles = app.releases.values().flat_map(|release| release.digests()).collect();
}

pub(super) fn keep_current_release(restore: &mut Restore) {
    keep_releases(restore, |_| false);
}

/// Leaves the data and the variables, for a later deploy.
pub(super) fn drop_releases(restore: &mut Restore) {
    restore.app.iter_mut().for_each(|app| app.current = None);
    keep_current_release(restore);
}

/// Leaves only the database, and gives it an expiry.
pub(super) fn fork(request: &mut RestoreRequest, expires_ms: u64) -> Result<(), Failure> {
    let restore = &mut request.restore;
    (restore.app, request.variables) = (None, SecretVariables::default());
    restore.stores.retain(|store| store.kind.is_sql() && store.further.is_none());
    let store = restore.stores.first_mut().ok_or_else(|| {
        Failure::new(Code::NotFound, format!("the backup has no database {}", restore.original))
    })?;
    store.postgres.expires_ms = Some(expires_ms);
    Ok(())
}

/// Turns a restore into that of a copy, which takes no traffic from the original.
pub(super) fn rename(restore: &mut Restore, name: &str) {
    restore.stores.iter_mut().for_each(|store| store.postgres.expires_ms = None);
    keep_current_release(restore);
    // A copy gets bundles of its own before its operation starts.
    restore.bundles.clear();
    name.clone_into(&mut restore.name);
    let Some(app) = &mut restore.app else { return };
    name.clone_into(&mut app.name);
    app.domains = Default::default();
    for manifest in app.releases.values_mut().map(|release| &mut release.manifest) {
        name.clone_into(&mut manifest.name);
        if !manifest.domain.is_empty() {
            manifest.domain = format!("{name}.localhost");
        }
        manifest.aliases.clear();
        // The copy has the original's secrets, and must not write to its services.
        for (variable, link) in manifest.services.iter_mut().flatten() {
            let is_own = link.app == restore.original;
            let copy = if is_own { name.to_owned() } else { format!("{name}-{}", link.app) };
            restore.notes.push(format!("{variable} leads to {copy} instead of {}", link.app));
            link.app = copy;
        }
        for (section, link) in &mut manifest.stores.links {
            let Some(owner) = &mut link.of else { continue };
            restore.notes.push(format!("[{section}] leads to {name}-{owner} instead of {owner}"));
            *owner = format!("{name}-{owner}");
        }
        // Only the copy whose attachments lead here may use its stores.
        let caller = name.strip_suffix(&format!("-{}", restore.original)).map(str::to_owned);
        manifest.stores.callers.values_mut().for_each(|it| *it = caller.iter().cloned().collect());
        if let Some(bucket) = &mut manifest.bucket {
            bucket.domain = None;
            // The copy must not write to the original's bucket on an outside service.
            bucket.external.iter_mut().for_each(|external| external.bucket = None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_must_be_covered_or_later_than_the_newest_point() {
        let is_accepted = |at_ms| check_time("shop", &[10..=20, 30..=40], at_ms).is_ok();
        assert_eq!(
            [9, 10, 25, 30, 99].map(Some).map(is_accepted),
            [false, true, false, true, true]
        );
        assert!(is_accepted(None) && check_time("shop", &[], None).is_err());
    }

    #[test]
    fn a_time_selects_the_catalog_that_was_in_effect() {
        let (times, now_ms) = ([100_000, 200_000, 300_000], 400_000);
        let chosen = |at_ms| choose(&times, at_ms, now_ms).ok();
        assert_eq!(chosen(None), Some(300_000));
        for (at_ms, catalog) in [(40_000, 100_000), (199_999, 100_000), (200_000, 200_000)] {
            assert_eq!(chosen(Some(at_ms)), Some(catalog), "{at_ms}");
        }
        assert_eq!(chosen(Some(now_ms)), Some(300_000));
        assert_eq!((chosen(Some(39_999)), chosen(Some(460_001))), (None, None));
        assert!(choose(&[], None, now_ms).is_err());
    }
}
