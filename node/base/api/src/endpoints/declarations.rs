//! The list of endpoints. Their comments become `docs/reference/admin-api.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use rung_proto::{Digest, Failure, Prefix, Role};

use super::Need::{
    Admin, AnyApp, AnyRole, Inspect, InspectAll, InspectQuery, Local, Operate, OperateRun, Preview,
};
use super::Redaction::Plain;
use super::{Effect, Endpoint, Group, Need, Raw, Redaction, Route, declare};
use crate::import::{ImportPlan, ImportRequest, ImportStatus};
use crate::soft::UnsavedFiles;
use crate::*;

const fn get(path: &'static str, need: Need, redaction: Redaction) -> Route {
    Route { method: "GET", path, need, redaction, effect: Effect::Read, audit: None }
}

const fn post(path: &'static str, need: Need, redaction: Redaction) -> Route {
    Route { method: "POST", effect: Effect::Change, ..get(path, need, redaction) }
}

const fn long_post(path: &'static str, need: Need, redaction: Redaction) -> Route {
    Route { effect: Effect::LongChange, ..post(path, need, redaction) }
}

/// A read that has a body.
const fn query(path: &'static str, need: Need, redaction: Redaction) -> Route {
    Route { method: "POST", ..get(path, need, redaction) }
}

const fn put(path: &'static str, need: Need, redaction: Redaction) -> Route {
    Route { method: "PUT", ..long_post(path, need, redaction) }
}

const fn delete(path: &'static str, need: Need, redaction: Redaction) -> Route {
    Route { method: "DELETE", ..post(path, need, redaction) }
}

impl Route {
    const fn audit(self, action: &'static str) -> Self {
        Self { audit: Some(action), ..self }
    }
}

declare! {
    /// The state of the cluster
    ReadApi {
        /// The nodes, apps, databases and recent operations.
        GetStatus: () => Status = get("status", AnyRole, Redaction::Status);
        /// The load, actors and processes of each node.
        GetTop: () => Top = get("top", AnyRole, Redaction::Top);
        /// Running and recent operations.
        ListOperations: () => Vec<Operation> = get("operations", AnyRole, Redaction::Operations);
        /// One operation. With `follow=true`, a line for each change until it has finished.
        GetOperation(id): () => Operation = get("operations/{id}", AnyRole, Redaction::Operation);
        /// A line for each event after the log index `since`. It takes `follow=true`.
        ListEvents: () => Event = get("events", AnyRole, Plain);
        /// Past values of metrics.
        GetHistory: () => History = get("history", InspectQuery, Plain);
    }

    /// Changes, logs and access
    HostApi {
        /// Plans or starts a change, whose own right is checked as well.
        SubmitChange: ChangeRequest => ChangeAnswer = post("operations", AnyApp, Plain);
        /// A new key for a change.
        GetIdempotencyKey: () => String = get("idempotency-key", AnyRole, Plain);
        /// The first attempt of a change that is applied at most once.
        SubmitKeyedChange(key): ChangeRequest => ChangeAnswer =
            post("changes/{key}", AnyApp, Plain);
        /// Its final outcome, as `{"Ok": ...}` or `{"Err": ...}`. Retry after any status but 200.
        RetryChange(key): ChangeRequest => Result<ChangeAnswer, Failure> =
            post("changes/{key}/retry", AnyApp, Plain);
        /// Stores a packed app.
        PutBundle: Raw => BundleStored = put("bundles", AnyApp, Plain);
        /// With `Upgrade: rung-run`: status 101, then the frames of a run.
        AttachRun(run): () => Raw = get("runs/{run}/attach", OperateRun, Plain);
        /// Log lines. It takes `app`, `role`, `node`, `lines` and `follow`.
        ReadLogs: () => LogLine = get("logs", InspectQuery, Redaction::LogLine);
        /// Log lines and gaps. It also takes `since`, `until`, `grep`, `ignore_case`, `requests`,
        /// `status` and `show_query`.
        SearchLogs: () => LogRecord = get("logs/search", InspectQuery, Redaction::LogRecord);
        /// Recent requests by route and by client. It takes `app`, `since` and `sort`.
        GetTraffic: () => TrafficTop = get("routes", InspectQuery, Plain);
        /// What each node did for a request.
        GetTrace(id): () => Vec<TraceStep> = get("traces/{id}", InspectAll, Plain);
        /// The findings of `ctl doctor`.
        ListFindings: () => Vec<Finding> = get("doctor", AnyRole, Redaction::Findings);
        /// The tiers, by ascending headroom.
        GetCapacity: () => Vec<TierCapacity> = get("capacity", AnyRole, Plain);
        /// Whether the cluster can lose nodes: by name, by data center, or by number.
        CheckLoss: () => CanLose = get("can-lose/...", AnyRole, Plain);
        /// The names of an app's variables.
        ListEnv(app): () => Vec<EnvName> = get("apps/{app}/env", Inspect, Plain);
        /// A backup, with its position in the header `rung-position`.
        DownloadDump(database): () => Raw = long_post("dumps/{database}", Operate, Plain)
            .audit("download a backup of the database {}");
        /// Restores the backup in the body, once all of it has arrived.
        UploadDump(database): Raw => RestoreReport =
            put("dumps/{database}", Preview, Plain).audit("restore the database {} from an upload");
        /// The same, and creates the roles of the dump.
        UploadDumpWithRoles(database): Raw => RestoreReport =
            put("dumps/{database}/with-roles", Admin, Plain)
                .audit("restore the database {} from an upload");
        /// The restorable ranges of an archive on the node.
        InspectArchive: ArchiveRequest => ArchiveContent = long_post("archives", Local, Plain);
        /// The audit log.
        ListAudit: () => Vec<AuditEntry> = get("audit", Admin, Plain);
        /// All operators, and the hash of the CA.
        ListOperators: () => Operators = get("operators", Admin, Plain);
        /// The join tokens.
        ListTokens: () => Vec<Token> = get("tokens", Admin, Plain);
        /// Creates a join token.
        CreateToken: TokenRequest => TokenCreated =
            post("tokens", Admin, Plain).audit("request a join token");
        /// Revokes a join token.
        RevokeToken(token): () => Token =
            delete("tokens/{token}", Admin, Plain).audit("request to revoke token {}");
        /// Injects a fault.
        InjectFault: FaultRequest => ChaosDone =
            post("chaos", Admin, Plain).audit("inject a fault");
        /// Rebuilds the control group from this node's log.
        RecoverCluster: RecoverRequest => ClusterRecovered = long_post("recover", Local, Plain);
        /// A link to the read-only dashboard.
        CreateSession: () => SessionLink = post("sessions", Local, Plain);
    }

    /// Only on the operator port
    RemoteApi {
        /// The cluster's name and the token's operator.
        GetLogin: () => Login = get("login", AnyRole, Plain);
        /// With `Upgrade: rung-tunnel`: status 101, then a connection to the role's port.
        OpenTunnel(role, app): () => Raw =
            get("tunnels/{db|files|cache|queue|redis}/{app}", Operate, Plain);
    }

    /// Alerts
    AlertApi {
        /// The alerts, rules and receivers.
        ListAlerts: () => Alerts = get("roles/control/alerts", AnyRole, Plain);
        /// Sends a test notification to every receiver.
        TestReceivers: () => Vec<ReceiverTest> = post("roles/control/alerts/test", Admin, Plain);
        /// The same for one receiver.
        TestReceiver(receiver): () => Vec<ReceiverTest> =
            post("roles/control/alerts/test/{receiver}", Admin, Plain);
    }

    /// Log drains
    LogDrainApi {
        /// The log drains, with the problems that nodes report.
        ListLogDrains: () => Vec<ListedLogDrain> =
            get("roles/control/log-drains", InspectAll, Plain);
    }

    /// Off-site backups
    BackupApi {
        /// The target, and the progress of each app.
        GetBackupStatus: () => BackupStatus = get("roles/control/backup", InspectAll, Plain);
        /// Reserves a target for this cluster. A directory needs the Unix socket.
        ClaimBackupTarget: BackupSetup => BackupClaim =
            long_post("roles/control/backup/claim", Admin, Plain).audit("claim a backup target");
        /// Makes every node upload now.
        FlushBackups: () => BackupStatus = long_post("roles/control/backup/flush", Admin, Plain);
        /// Starts a trial restore.
        StartTrialRestore: () => BackupStatus =
            long_post("roles/control/backup/trial", Admin, Plain);
        /// Plans or starts the restore of an app.
        RestoreApp: AppRestoreRequest => ChangeAnswer =
            long_post("roles/control/backup/restore", Admin, Plain)
                .audit("request a restore of an app");
        /// Plans or starts the fork of a database. It needs `name` and `ttl_ms`.
        ForkDatabase: AppRestoreRequest => ChangeAnswer =
            long_post("roles/control/backup/fork", Admin, Plain)
                .audit("request a fork of a database");
    }

    /// Databases
    DbApi {
        /// The statements, sessions and shard key values of all databases.
        GetDatabaseTop: () => DatabaseTop = get("databases", AnyApp, Redaction::DatabaseTop);
        /// Internal: serves `POST archives`.
        ReadArchive: ArchiveRequest => ArchiveContent = get("roles/db/archives", Local, Plain);
        /// The URLs of a database.
        GetDatabaseUrl(database): () => DatabaseUrl =
            get("databases/{database}/url", Operate, Plain)
                .audit("read the password of the database {}");
        /// The same for another login.
        GetLoginUrl(database, login): () => DatabaseUrl =
            get("databases/{database}/url/{login}", Operate, Plain)
                .audit("read the password of a login of the database {}");
        /// The roles of a database.
        ListDatabaseRoles(database): () => Vec<DatabaseRole> =
            get("databases/{database}/roles", Inspect, Plain);
        /// The settings of a database.
        ListDatabaseSettings(database): () => Vec<DatabaseSetting> =
            get("databases/{database}/settings", Inspect, Plain);
        /// The current values of an app's `[metrics]`.
        ListAppMetrics(database): () => Vec<AppMetric> =
            get("databases/{database}/metrics", Inspect, Plain);
        /// The findings about statements that the embedded engine has refused.
        ListUnsupported(database): () => Vec<Finding> =
            get("databases/{database}/unsupported", Operate, Redaction::Findings);
        /// Terminates a session.
        TerminateSession(database): TerminateRequest => SqlSession =
            long_post("databases/{database}/terminate", Admin, Plain)
                .audit("terminate a session of the database {}");
        /// Writes a backup on the node. A path needs the Unix socket.
        BackUpDatabase(database): BackupRequest => BackupDone =
            long_post("databases/{database}/backup", Admin, Plain).audit("back up the database {}");
        /// Restores a backup from a file on the node.
        RestoreDatabase(database): BackupRequest => RestoreReport =
            long_post("databases/{database}/restore", Local, Plain);
        /// The same, and creates the roles of the dump.
        RestoreWithRoles(database): BackupRequest => RestoreReport =
            long_post("databases/{database}/restore-with-roles", Local, Plain);
        /// Point-in-time recovery from an archive on the node.
        RestoreArchive(database): ArchiveRestore => RestoreReport =
            long_post("databases/{database}/restore-archive", Local, Plain);
        /// Starts a scrub.
        ScrubDatabase(database): ScrubRequested => ScrubStarted =
            long_post("databases/{database}/scrub", Admin, Plain).audit("scrub the database {}");
        /// The risks of a move to PostgreSQL.
        CheckMove(database): () => Vec<Finding> =
            get("databases/{database}/move", Admin, Redaction::Findings);
        /// Copies an embedded database to PostgreSQL.
        MoveDatabase(database): MoveRequest => MoveDone =
            long_post("databases/{database}/move", Admin, Plain)
                .audit("move the database {} to PostgreSQL");
        /// The progress of an import.
        GetImport(database): () => ImportStatus = get("roles/db/{database}/import", Admin, Plain);
        /// Starts, finishes or cancels an import.
        SubmitImport(database): ImportRequest => ImportStatus =
            long_post("roles/db/{database}/import", Admin, Plain)
                .audit("start, finish or cancel an import into {}");
        /// Checks the source of an import.
        PlanImport(database): ImportRequest => ImportPlan =
            long_post("roles/db/{database}/import/plan", Admin, Plain)
                .audit("check the source of an import into {}");
        /// The files of unreplicated writes.
        ListTails(database): () => Vec<Tail> = get("databases/{database}/tails", Inspect, Plain);
        /// Replays one of them.
        ReplayTail(database): TailRequest => TailReplayed =
            long_post("databases/{database}/tails/replay", Admin, Plain)
                .audit("replay writes into the database {}");
        /// The writes in one of them.
        GetTail(database, file): () => TailPage =
            get("databases/{database}/tails/{file}", Admin, Plain)
                .audit("read unreplicated writes of the database {}");
        /// The shards and their tables.
        ListShards(database): () => Shards = get("databases/{database}/shards", Inspect, Plain);
        /// Suggested shard keys. It quotes statements of all databases.
        GetShardAdvice(database): () => ShardAdvice =
            get("databases/{database}/shards/advice", InspectAll, Plain);
        /// The busiest values of shard keys.
        ListHotShardKeys(database): () => HotShardKeys =
            get("databases/{database}/shards/hot", Operate, Plain);
        /// The shard of a key.
        LocateShardKey(database): KeyRequest => KeyPlace =
            post("databases/{database}/shards/locate", Operate, Plain);
        /// Sets the shard key of an embedded database's table.
        SetShardKey(database): TableSpreadRequest => Shards =
            post("databases/{database}/shards/tables", Admin, Plain)
                .audit("set a shard key of the database {}");
        /// Tries a change of sharding on PostgreSQL.
        RehearseSharding(database): ShardChange => ShardRehearsal =
            long_post("databases/{database}/shards/rehearse", Admin, Plain)
                .audit("rehearse sharding the database {}");
    }

    /// Caches
    CacheApi {
        /// The slots and caches of each node.
        ListCaches: () => CacheOverview = get("roles/cache", AnyRole, Plain);
        /// The URL of an app's cache.
        GetCacheUrl(app): () => CacheUrl = get("roles/cache/urls/{app}", Operate, Plain)
            .audit("read the password of the cache of {}");
        /// The most used and the largest keys.
        GetCacheTop(app): () => CacheTop = get("roles/cache/top/{app}", Operate, Plain);
        /// The slot and the node of a key.
        LocateCacheKey(app, key): () => CacheKey =
            get("roles/cache/places/{app}/{key}", Inspect, Plain);
        /// The value of a key.
        GetCacheKey(app, key): () => CacheValue =
            get("roles/cache/keys/{app}/{key}", Operate, Plain)
                .audit("read a key in the cache of {}");
        /// Sets a key.
        SetCacheKey(app, key): CacheEntry => () =
            long_post("roles/cache/keys/{app}/{key}", Operate, Plain)
                .audit("set a key in the cache of {}");
        /// Deletes all keys.
        FlushCache(app): () => () =
            long_post("roles/cache/flush/{app}", Operate, Plain).audit("flush the cache of {}");
    }

    /// Queues
    QueueApi {
        /// All queues and backlogs.
        ListQueues: () => QueueList = get("roles/queue", AnyRole, Plain);
        /// The URL of an app's queues.
        GetQueueUrl(app): () => QueueUrl = get("roles/queue/urls/{app}", Operate, Plain)
            .audit("read the password of the queues of {}");
        /// One queue.
        GetQueue(app, queue): () => QueueDetail =
            get("roles/queue/queues/{app}/{queue}", Inspect, Plain);
        /// The first jobs that wait.
        ListJobs(app, queue, count): () => WaitingJobs =
            get("roles/queue/queues/{app}/{queue}/jobs/{count}", Operate, Plain)
                .audit("read jobs of {}");
        /// Deletes the jobs that wait.
        PurgeQueue(app, queue): () => JobsRemoved =
            long_post("roles/queue/queues/{app}/{queue}/purge", Operate, Plain)
                .audit("purge a queue of {}");
        /// Deletes a queue.
        DeleteQueue(app, queue): QueueDeletion => JobsRemoved =
            long_post("roles/queue/queues/{app}/{queue}/delete", Operate, Plain)
                .audit("delete a queue of {}");
        /// Returns dead letters to their queues.
        ReplayJobs(app, queue): ReplayRequest => JobsReplayed =
            long_post("roles/queue/queues/{app}/{queue}/replay", Operate, Plain)
                .audit("replay dead letters of {}");
    }

    /// Buckets
    FilesApi {
        /// All buckets.
        ListBuckets: () => Vec<BucketInfo> = get("roles/files", AnyRole, Plain);
        /// The endpoint and the keys of an app's bucket.
        GetBucketAccess(app): () => BucketAccess = get("roles/files/{app}/access", Operate, Plain)
            .audit("read the keys of the bucket of {}");
        /// The first of these prefixes that may have objects whose private ACL is not honored yet.
        FindPrivateObjects(app): Vec<String> => Option<String> =
            query("roles/files/{app}/private-objects", Operate, Plain);
    }

    /// Redis
    RedisApi {
        /// The Redis of each app.
        ListRedis: () => Vec<RedisInfo> = get("roles/redis", AnyRole, Plain);
        /// The URL of an app's Redis.
        GetRedisUrl(app): () => RedisUrl =
            get("roles/redis/{app}/url", Operate, Plain).audit("read the URL of the Redis of {}");
    }

    /// Apps
    WebApi {
        /// All cron jobs.
        ListCronJobs: () => Vec<CronJob> = get("roles/web/cron", AnyRole, Redaction::CronJobs);
        /// The stores and volumes of all apps.
        ListStores: () => Vec<StoreInfo> = get("roles/web/stores", AnyRole, Plain);
        /// The retained releases, newest first.
        ListReleases(app): () => Vec<AppRelease> = get("roles/web/releases/{app}", Inspect, Plain);
        /// The history of releases, newest first.
        GetReleaseHistory(app): () => Vec<ReleaseSummary> =
            get("roles/web/releases/{app}/history", Inspect, Plain);
        /// Recent runs, newest first.
        ListRuns(app): () => Vec<AppRun> = get("roles/web/runs/{app}", Inspect, Redaction::Runs);
        /// Whether the app's image runs as a container by default.
        GetContainerDefault(app): () => Option<bool> =
            get("roles/web/images/{app}", Inspect, Plain);
        /// Those of the given layers that need no upload.
        ReuseLayers(app): BTreeSet<Digest> => Vec<Digest> =
            long_post("roles/web/images/{app}", Operate, Plain);
        /// Warnings about files that a restart discards.
        CheckUnsavedFiles(app): () => Vec<Finding> =
            get("roles/web/unsaved/{app}", Inspect, Redaction::Findings);
        /// Those files, given the volume of the next release.
        ListUnsavedFiles(app): Vec<PlannedMount> => Vec<UnsavedFiles> =
            query("roles/web/unsaved/{app}", Operate, Plain);
        /// The variables of the app's stores, given the addresses of tunnels.
        GetStoreVariables(app): BTreeMap<Role, SocketAddr> => BTreeMap<String, String> =
            query("roles/web/variables/{app}", Operate, Plain)
                .audit("read the passwords of the stores of {}");
    }

    /// Autoscaling
    WorkerApi {
        /// The reason for the number of processes in each group.
        ListScaling: () => Vec<Scaling> = get("roles/worker/scaling", AnyRole, Plain);
    }

    /// Load balancers
    LbApi {
        /// The certificate of each domain.
        ListCertificates: () => Certificates = get("roles/lb/certificates", AnyRole, Plain);
        /// The domains that were added to an app, with their certificates.
        ListDomains(app): () => Vec<DomainCertificate> =
            get("roles/lb/domains/{app}", Inspect, Plain);
        /// Checks a certificate and its key.
        ReadCertificate: CertificateFiles => IssuedCertificate =
            post("roles/lb/certificates/read", Admin, Plain);
        /// Sends a traced request to a load balancer.
        VisitApp(address, host, path): () => Visit =
            get("roles/lb/visits/{address}/{host}/{path}", InspectAll, Plain);
    }

    /// CDN
    CdnApi {
        /// The most or the least requested assets.
        ListCdnAssets(order, count): () => CdnStored =
            get("roles/cdn/{top|cold}/{count}", InspectAll, Plain);
    }

    /// DNS
    DnsApi {
        /// All zones.
        ListZones: () => Vec<DnsZone> = get("roles/dns", InspectAll, Plain);
        /// The client networks of each data center.
        GetNearNetworks: () => BTreeMap<String, Vec<Prefix>> =
            get("roles/dns/near", InspectAll, Plain);
        /// The geo database, and the locations of data centers.
        GetGeoRouting: () => GeoRouting = get("roles/dns/geo", InspectAll, Plain);
        /// The secondary name servers.
        ListSecondaries: () => Vec<Secondary> = get("roles/dns/secondaries", InspectAll, Plain);
        /// The addresses that the cluster returns for a host.
        ResolveHost(host): () => NameAnswer = get("roles/dns/addresses/{host}", InspectAll, Plain);
        /// The zone file of a domain.
        GetZoneFile(domain): () => String = get("roles/dns/files/{domain}", InspectAll, Plain);
        /// Findings about its records.
        CheckZone(domain): () => Vec<Finding> =
            get("roles/dns/check/{domain}", InspectAll, Redaction::Findings);
        /// The records to create if the domain stays at its DNS provider.
        ListProviderRecords(domain): () => Vec<DnsRecord> =
            get("roles/dns/provider/{domain}", InspectAll, Plain);
        /// Findings about the records that a resolver returns.
        CheckPublished(domain): () => Vec<Finding> =
            get("roles/dns/published/{domain}", InspectAll, Redaction::Findings);
        /// The same, with a query to an address of the client's choice.
        CheckPublishedAt(domain, resolver): () => Vec<Finding> =
            get("roles/dns/published/{domain}/{resolver}", Admin, Redaction::Findings);
        /// A finding about the DS record.
        CheckDsRecord(domain): () => Finding = get("roles/dns/ds/{domain}", InspectAll, Plain);
        /// The same, with a query to an address of the client's choice.
        CheckDsRecordAt(domain, resolver): () => Finding =
            get("roles/dns/ds/{domain}/{resolver}", Admin, Plain);
        /// Parses a zone file or a record.
        ReadDnsText: DnsText => DnsRead = post("roles/dns/read", Admin, Plain);
    }
}
