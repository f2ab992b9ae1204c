//! A generator for every kind of change.

use rung_api::{
    AlertChange, AlertMatcher, ArchiveSetting, BackupChange, Binary, CertificateChange, Consent,
    DatabaseUpgrade, DcLocation, DnsChange, DnsRecord, Engine, GeoDatabase, Locale, OperatorChange,
    Purge, Rebalance, SecondaryChange, ShardChange, TsigSecret, UpgradeRequest,
};
use rung_proto::Digest;
use serde_json::json;

use super::*;
use crate::state::ReleaseRecord;
use crate::state::sealed::{ClusterKey, Sealed};

pub const APPS: [&str; 2] = ["notes", "shop"];
/// The generated secret of every app.
pub const KEY: &str = "KEY";
/// A release whose processes crash.
pub const BAD_RELEASE: Digest = Digest([66; 32]);

/// Random arguments that mostly name something in the cluster.
pub struct Arguments<'a> {
    pub random: &'a mut Random,
    pub state: &'a State,
}

/// Defines both functions from one list, so that a new change does not compile without a generator.
macro_rules! generators {
    ($any:ident; $($weight:literal $kind:ident $fields:tt)*) => {
        pub const KINDS: &[&str] = &[$(stringify!($kind)),*];

        pub fn kind(change: &Change) -> &'static str {
            match change { $(Change::$kind { .. } => stringify!($kind)),* }
        }

        pub fn generate($any: &mut Arguments) -> Change {
            let mut left = $any.random.between(1, 0 $(+ $weight)*).cast_signed();
            $(left -= $weight; if left <= 0 { return Change::$kind $fields; })*
            unreachable!("the weights add up")
        }
    };
}

generators! { any;
    8 Deploy { bundle: any.bundle() }
    2 DeployWithEnv { bundle: any.bundle(), set: BTreeMap::new() }
    1 Run { service: None, app: any.app(), program: "sh".into() }
    1 RunCron { app: any.app(), name: "report".into() }
    8 CancelOperation { id: any.operation() }
    3 Rollback { app: any.app(), release: None, accept_data_loss: false }
    1 SetEnv { app: any.app(), set: BTreeMap::new(), unset: Vec::new(), no_rollback: false }
    1 Restart { app: any.app() }
    2 RemoveApp { app: any.app() }
    1 RemoveAppAndData { app: any.app(), backup: None }
    3 RemoveVolume { app: any.app(), accept_data_loss: any.flag() }
    1 RotatePasswords { app: any.app() }
    1 SetRedisUrl { app: any.app(), bare: any.flag() }
    1 SetMaintenance { app: any.app(), on: any.flag() }
    1 SetBlocked { app: any.app(), networks: parse(json!(["192.0.2.0/24"])), on: any.flag() }
    1 SetLogDrain { name: "vendor".to_owned(), settings: None, replace: false }
    1 SetDomains { app: any.app(), domains: vec!["customer.test".to_owned()], on: any.flag() }
    1 ScaleWeb { app: Some(any.app()), count: any.count() }
    1 ScaleProcesses {
        app: Some(any.app()), process: None, min: 1, max: any.count(), target_wait_ms: None
    }
    2 ScaleRole { role: any.role(), count: any.count() }
    2 ScalePool { role: any.role(), size: any.flag().then(|| any.count() + 1) }
    2 ScaleDatabase { database: any.store(), count: any.count() }
    1 Rebalance {
        action: any.random.pick(&[Rebalance::Start, Rebalance::On, Rebalance::Off, Rebalance::Unpin])
    }
    3 Grow { split: Vec::from_iter(any.flag().then(|| any.database())) }
    2 AddRole { node: any.node(), role: any.role() }
    2 RemoveRole { node: any.node(), role: any.role() }
    2 Move { role: any.role(), node: any.node(), from: None }
    1 ConfirmNameServers {}
    3 Drain { node: any.node() }
    4 Cordon { node: any.node(), on: any.random.chance(25) }
    2 RemoveNode { node: any.node(), consent: any.consent() }
    1 Upgrade { upgrade: any.upgrade() }
    1 DrainDc { dc: any.dc() }
    2 UndrainDc { dc: any.dc() }
    3 MoveHome { app: any.app(), dc: any.dc() }
    1 SetRegion { dc: any.dc(), region: any.flag().then(|| any.dc()) }
    1 FailOver { dc: any.dc(), consent: any.consent() }
    3 RecoverStores { consent: any.consent() }
    3 RecoverDatabase { database: any.store(), shard: 0, from: None, consent: any.consent() }
    3 Promote { node: any.node(), database: Some(any.store()), shard: 0, consent: any.consent() }
    1 SplitTraffic { shares: [(any.dc(), any.count())].into() }
    1 SetNear { dc: any.dc(), networks: parse(json!(["192.0.2.0/24"])) }
    1 SetGeoDatabase { database: any.flag().then(|| GeoDatabase {
        digest: any.bundle(), name: "geo".into(), built_ms: 1, networks: 1, has_coordinates: false
    }) }
    1 LocateDc {
        dc: any.dc(), location: DcLocation { countries: ["DE".into()].into(), ..Default::default() }
    }
    1 Secondary { change: any.secondary() }
    1 LimitCaches { node: Some(any.node()), bytes: any.flag().then_some(GIB) }
    1 CreateDatabase { name: "extra".into() }
    1 CreateDatabaseOn { name: "extra".into(), engine: Engine::Postgres }
    1 CreatePostgresDatabase { name: "extra".into(), locale: Locale::C }
    1 ConfigureDatabase {
        database: any.database(), set: [("work_mem".into(), "8MB".into())].into(), reset: Vec::new()
    }
    1 RestartDatabase { database: any.database() }
    1 DatabaseRole {
        database: any.database(), name: "reports".into(),
        change: rung_api::RoleChange::Add { limits: Default::default(), login: any.flag(), access: Default::default(), no_inherit: false }
    }
    4 UpgradeDatabase { database: any.database(), change: any.database_upgrade() }
    1 RemoveDatabase { name: any.database(), backup: None }
    2 ReplaceDatabase { name: any.app(), by: "extra".into() }
    1 ArchiveDatabase {
        database: any.database(),
        archive: any.flag().then(|| ArchiveSetting { dir: "/a".into(), keep_ms: 1, base_ms: 1 })
    }
    1 Dns { domain: "shop.test".into(), change: DnsChange::Set(vec![
        DnsRecord { name: "mail".into(), kind: "A".into(), ttl: 60, data: "192.0.2.1".into() }
    ]) }
    1 Purge { purge: Purge::App(any.app()) }
    4 Shards { database: any.database(), change: any.random.pick(&[
        ShardChange::Split { shard: None }, ShardChange::Merge { shard: 1 },
        ShardChange::Isolate { slot: 7 },
    ]) }
    1 Certificates { change: CertificateChange::Automatic {
        authority: parse(json!({"directory": "https://ca.test"})), external: None
    } }
    1 Alert { change: AlertChange::Silence {
        matcher: AlertMatcher { rule: None, subject: Some(any.node()) },
        for_ms: 60_000, comment: String::new()
    } }
    1 Operator { change: OperatorChange::Add {
        name: "ci".into(), grant: parse(json!({"role": "viewer"})), token_hash: any.bundle(),
        ttl_ms: None
    } }
    2 Backup { change: any.random.pick(&[
        BackupChange::Resume { app: None }, BackupChange::Stop,
        parse(json!({"setup": {
            "target": {"url": "/b"}, "secrets": {"key": ""}, "keep_ms": 86_400_000
        }})),
    ]) }
}

fn parse<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).unwrap()
}

impl Arguments<'_> {
    fn flag(&mut self) -> bool {
        self.random.chance(50)
    }

    fn count(&mut self) -> u32 {
        self.random.between(1, 4) as u32
    }

    fn role(&mut self) -> Role {
        self.random.pick(&Role::ALL)
    }

    fn consent(&mut self) -> Consent {
        let is_given = self.flag();
        Consent { data_loss: is_given, fenced: is_given }
    }

    fn bundle(&mut self) -> Digest {
        if self.random.chance(25) {
            BAD_RELEASE
        } else {
            Digest([self.random.between(1, 60) as u8; 32])
        }
    }

    fn name<'n>(&mut self, names: impl Iterator<Item = &'n String>) -> String {
        let names = Vec::from_iter(names);
        if names.is_empty() { self.app() } else { self.random.pick(&names).clone() }
    }

    fn app(&mut self) -> String {
        self.random.pick(&APPS).to_owned()
    }

    fn node(&mut self) -> String {
        self.name(self.state.nodes.values().map(|it| &it.name))
    }

    fn dc(&mut self) -> String {
        self.random.pick(&self.state.data_centers())
    }

    fn store(&mut self) -> String {
        self.name(self.state.databases.keys())
    }

    fn database(&mut self) -> String {
        self.name(self.state.sql_databases().map(|it| &it.name))
    }

    fn operation(&self) -> OperationId {
        let mut all = self.state.operations.keys().copied();
        all.rfind(|id| self.state.is_running(*id)).unwrap_or(OperationId(0))
    }

    pub fn upgrade(&mut self) -> UpgradeRequest {
        let binary = Binary {
            layer: self.bundle(),
            sha256: "0".repeat(64),
            size: 1,
            architecture: "x86_64".into(),
        };
        UpgradeRequest {
            binary,
            nodes: Vec::new(),
            allow_downtime: self.flag(),
            health_timeout_ms: 60_000,
        }
    }

    fn secondary(&mut self) -> SecondaryChange {
        let secondary = parse(json!({"name": "ns", "algorithm": "hmac-sha256"}));
        SecondaryChange::Add { secondary, secret: TsigSecret(vec![1; 32]), replace: self.flag() }
    }

    fn database_upgrade(&mut self) -> DatabaseUpgrade {
        let (keep_ms, max_pause_ms, accept_data_loss) = (600_000, 60_000, self.flag());
        let to = DatabaseUpgrade::To { major: 17, keep_ms, max_pause_ms };
        self.random.pick(&[
            to,
            to,
            DatabaseUpgrade::Rollback { accept_data_loss, keep_ms, max_pause_ms },
            DatabaseUpgrade::Finish,
            DatabaseUpgrade::Engine,
        ])
    }
}

fn release(app: &str, digest: Digest, random: &mut Random) -> ReleaseRecord {
    let replicas = format!("replicas = {}", random.pick(&[0, 1, 2, 2]));
    let engine = if app == "shop" { "engine = 'postgres'" } else { "" };
    let mut text = format!(
        "name = '{app}'\ndomain = '{app}.test'\n[env]\n{KEY} = {{ random = 32 }}\n\
         [db]\n{engine}\n{replicas}\n[web]\ncommand = './run'\n"
    );
    text += if random.chance(30) { "[volume]\ndirs = ['data']\n" } else { "instances = 2\n" };
    for section in ["[files]", "[redis]", "[worker.jobs]\ncommand = './work'\n[queue]"] {
        text.extend(random.chance(30).then(|| format!("{section}\n{replicas}\n")));
    }
    text.extend(
        random.chance(10).then_some("[cron.report]\nschedule = '@monthly'\ncommand = 'true'\n"),
    );
    text.extend(random.chance(30).then_some("[release]\ncommand = './migrate'"));
    ReleaseRecord::new(digest, 1, rung_bundle::parse_manifest(&text).unwrap(), 1)
}

impl World {
    /// The value of [`KEY`] that an app has, or that its next deploy gets.
    pub fn key_of(&self, app: &str) -> Option<&Sealed> {
        let secrets = &self.machine.secrets;
        let is_set = self.state().apps.get(app).is_some_and(|it| it.env_names.contains_key(KEY));
        let current = secrets.env.get(app).filter(|_| is_set);
        let record = current.or_else(|| secrets.staged_env.get(app)?.record.as_ref());
        record.map(|it| &it.sealed).or_else(|| secrets.retained_env.get(app)?.get(KEY))
    }

    /// What the leader's node adds to a change. `app` is that of a deploy.
    pub fn prepare(&self, change: &Change, app: &str, random: &mut Random) -> Prepared {
        let new = ClusterKey::from_bytes([1; 32]).seal("", &random.next().to_le_bytes());
        let env = |app| Some((self.key_of(app).unwrap_or(&new).clone(), vec![KEY.to_owned()]));
        let (release, env) = match change {
            Change::Deploy { bundle } | Change::DeployWithEnv { bundle, .. } => {
                (Some(release(app, *bundle, random)), env(app))
            }
            Change::SetEnv { app, .. }
            | Change::Restart { app }
            | Change::SetRedisUrl { app, .. }
            | Change::RotatePasswords { app }
                if self.state().apps.get(app).is_some_and(|it| it.current.is_some()) =>
            {
                (None, env(app))
            }
            _ => (None, None),
        };
        let mut verifiers = verifiers();
        if let Change::RotatePasswords { app } = change {
            verifiers.retain(|role, _| {
                crate::queries::passwords::verifier(self.state(), *role, app).is_some()
            });
        }
        Prepared { release, env, verifiers, secret: Some(new), ..Prepared::default() }
    }
}

pub fn verifiers() -> crate::plans::Verifiers {
    StoreKind::EMBEDDED.map(|kind| (kind.role(), "v".to_owned())).into()
}
