//! The catalog: everything but the stores' data that a restored cluster needs.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::{AlertRule, CertificateAuthority, DnsRecord, GeoRouting, RuleSettings, Secondary};
use rung_control_plane::State;
use rung_control_plane::state::{AppRecord, CertificateRecord, PostgresRecord, StoreKind};
use rung_host::OpenedSecrets;
use rung_proto::format::FORMAT;
use rung_proto::{Code, Digest, Failure, Prefix};
use rung_repository::Repository;
use serde::{Deserialize, Serialize};

pub(crate) const FOLDER: &str = rung_repository::CATALOGS;
pub(crate) const BUNDLES: &str = "bundles/";
const MAX_BYTES: u64 = 256 << 20;

/// The cluster's configuration at one time. It is stored as JSON, and holds secrets.
#[derive(Clone, Serialize, Deserialize)]
pub struct Catalog {
    /// The format of the cluster that wrote it.
    pub format: u32,
    pub cluster: String,
    /// Without the releases of running deploys, and without what the autoscaler decided.
    pub apps: BTreeMap<String, AppRecord>,
    /// By the store's name. Without those that an unfinished restore has created.
    pub stores: BTreeMap<String, CatalogStore>,
    pub domains: BTreeMap<String, Vec<DnsRecord>>,
    pub near: BTreeMap<String, Vec<Prefix>>,
    #[serde(default, skip_serializing_if = "GeoRouting::is_empty")]
    pub geo: GeoRouting,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secondaries: Vec<Secondary>,
    pub authority: Option<CertificateAuthority>,
    pub certificates: BTreeMap<String, CertificateRecord>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub operators: BTreeMap<String, rung_api::Operator>,
    /// The rules that differ from their defaults. The receivers are in `secrets`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub alert_rules: BTreeMap<AlertRule, RuleSettings>,
    pub secrets: OpenedSecrets,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CatalogStore {
    /// The app that it belongs to, or the name of a database without one.
    pub owner: String,
    pub kind: StoreKind,
    /// Where its data is in the target.
    pub folder: String,
    pub shards: u32,
    pub postgres: PostgresRecord,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_count: Option<u32>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_bare_url: bool,
}

impl Catalog {
    pub(crate) fn of(state: &State, mut secrets: OpenedSecrets) -> Self {
        let apps = state.apps.values().filter(|app| !app.removing);
        let apps: BTreeMap<_, _> = apps.map(|app| (app.name.clone(), settled(app))).collect();
        secrets.env.retain(|app, _| apps.contains_key(app) || state.retained_env.contains_key(app));
        // A later restore must not take such a store for the app's newest state.
        let stores = state.databases.values().filter(|store| !state.is_incomplete_restore(store));
        let stores = stores.filter(|store| !store.is_inactive()).map(|store| {
            let entry = CatalogStore {
                owner: store.owner().to_owned(),
                kind: store.kind,
                folder: store.backup_folder(),
                shards: u32::try_from(store.shards.len()).unwrap_or(u32::MAX),
                postgres: PostgresRecord { import: None, ..store.postgres.clone() },
                replica_count: store.replica_count,
                has_bare_url: store.has_bare_url,
            };
            (store.name.clone(), entry)
        });
        let volumes = state.created_volumes().filter_map(|volume| {
            let entry = CatalogStore {
                owner: volume.app.clone(),
                kind: StoreKind::Volume,
                folder: volume.backup_folder(),
                shards: 1,
                postgres: PostgresRecord::default(),
                replica_count: None,
                has_bare_url: false,
            };
            let name = volume.store_name();
            (!state.is_being_restored(&name, volume.created_ms)).then_some((name, entry))
        });
        let issued = state.certificates.iter().filter(|(_, record)| record.issued.is_some());
        let certificates = issued.map(|(domain, record)| {
            (domain.clone(), CertificateRecord { wanted: false, trouble: None, ..record.clone() })
        });
        Self {
            format: state.format,
            cluster: state.cluster.name.clone(),
            apps,
            stores: stores.chain(volumes).collect(),
            domains: state.domains.clone(),
            near: state.near.clone(),
            geo: state.geo.clone(),
            secondaries: state
                .transfers
                .secondaries
                .values()
                .map(|it| it.secondary.clone())
                .collect(),
            authority: state.authority.clone(),
            certificates: certificates.collect(),
            operators: state.operators.clone(),
            alert_rules: state.alerting.rules.clone(),
            secrets,
        }
    }

    /// The bundles and layers of all its releases, and the geolocation database.
    pub fn digests(&self) -> BTreeSet<Digest> {
        let releases = self.apps.values().flat_map(|app| app.releases.values());
        releases.flat_map(|release| release.digests()).chain(self.geo.digest()).collect()
    }

    /// The bundles and layers that its apps need to run, and the geolocation database.
    pub fn current_digests(&self) -> BTreeSet<Digest> {
        let releases = self.apps.values().filter_map(|app| app.releases.get(&app.current?));
        releases.flat_map(|release| release.digests()).chain(self.geo.digest()).collect()
    }

    /// The name of a bundle or layer in the target.
    pub fn bundle_name(digest: Digest) -> String {
        format!("{BUNDLES}{digest}")
    }

    pub(crate) fn name(at_ms: u64) -> String {
        format!("{FOLDER}{at_ms:013}.json")
    }

    /// The times of the catalogs in a target, the oldest first.
    ///
    /// # Errors
    /// When the target cannot be listed.
    pub async fn times(repository: &Repository) -> Result<Vec<u64>, Failure> {
        let time = |name: &str| name.strip_prefix(FOLDER)?.strip_suffix(".json")?.parse().ok();
        let entries = repository.list(FOLDER).await?;
        let mut times: Vec<u64> = entries.iter().filter_map(|entry| time(&entry.name)).collect();
        times.sort_unstable();
        Ok(times)
    }

    /// Downloads the catalog of one of the [`Catalog::times`].
    ///
    /// # Errors
    /// When it is damaged, or a newer version of Rung wrote it.
    pub async fn load(repository: &Repository, at_ms: u64) -> Result<Self, Failure> {
        Self::parse(&repository.get(&Self::name(at_ms), MAX_BYTES).await?)
    }

    fn parse(bytes: &[u8]) -> Result<Self, Failure> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let unreadable = |error: serde_json::Error| {
            Failure::new(Code::DataCorrupt, "the backup's catalog cannot be read").because(error)
        };
        let Version { format } = serde_json::from_slice(bytes).map_err(unreadable)?;
        if format > FORMAT {
            return Err(Failure::new(Code::DataNewer, "a newer version of Rung wrote this backup")
                .because(format!("it has format {format}, and this version reads up to {FORMAT}"))
                .next("restore it with the version that the cluster ran, or a later one"));
        }
        serde_json::from_slice(bytes).map_err(unreadable)
    }
}

/// An app without the state that changes on its own, which would cause needless uploads.
fn settled(app: &AppRecord) -> AppRecord {
    let mut app = app.clone();
    // A later release may belong to a deploy that has not passed its checks.
    let current = app.current;
    app.releases.retain(|number, _| Some(*number) <= current);
    (app.targets, app.cron, app.verifiers, app.staged_env) = Default::default();
    (app.traffic, app.relocation, app.rolled_back) = Default::default();
    app.web = app.web_scale.map_or(app.web, |scale| scale.min);
    for worker in app.workers.values_mut() {
        worker.want = worker.scale.map_or(worker.want, |scale| scale.min);
        (worker.autoscaled, worker.discovered) = (false, None);
    }
    app
}
