//! The list of endpoints. Their comments become `docs/reference/admin-api.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use rung_proto::{Digest, Failure, Prefix, Role};

use super::Need::{
    Admin, AnyApp, AnyRole, Inspect, InspectAll, InspectQuery, Local, Operate, OperateRun, Preview,
};
use super::{Effect, Endpoint, Group, Need, Raw, Route, declare};
use crate::import::{ImportPlan, ImportRequest, ImportStatus};
use crate::soft::UnsavedFiles;
use crate::*;

const fn get(path: &'static str, need: Need) -> Route {
    Route { method: "GET", path, need, effect: Effect::Read, audit: None }
}

const fn post(path: &'static str, need: Need) -> Route {
    Route { method: "POST", effect: Effect::Change, ..get(path, need) }
}

const fn long_post(path: &'static str, need: Need) -> Route {
    Route { effect: Effect::LongChange, ..post(path, need) }
}

/// A read that has a body.
const fn query(path: &'static str, need: Need) -> Route {
    Route { method: "POST", ..get(path, need) }
}

const fn put(path: &'static str, need: Need) -> Route {
    Route { method: "PUT", ..long_post(path, need) }
}

const fn delete(path: &'static str, need: Need) -> Route {
    Route { method: "DELETE", ..post(path, need) }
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
        GetStatus: () => Status = get("status", AnyRole);
        /// The load, actors and processes of each node.
        GetTop: () => Top = get("top", AnyRole);
        /// Running and recent operations.
        ListOperations: () => Vec<Operation> = get("operations", AnyRole);
        /// One operation. With `follow=true`, a line for each change until it has finished.
        GetOperation(id): () => Operation = get("operations/{id}", AnyRole);
        /// A line for each event after the log index `since`. It takes `follow=true`.
        ListEvents: () => Event = get("events", AnyRole);
        /// Past values of metrics.
        GetHistory: () => History = get("history", InspectQuery);
    }

    /// Changes, logs and access
    HostApi {
        /// Plans or starts a change, whose own right is checked as well.
        SubmitChange: ChangeRequest => ChangeAnswer = post("operations", AnyApp);
        /// A new key for a change.
        GetIdempotencyKey: () => String = get("idempotency-key", AnyRole);
        /// The first attempt of a change that is applied at most once.
        SubmitKeyedChange(key): ChangeRequest => ChangeAnswer = post("changes/{key}", AnyApp);
        /// Its final outcome, as `{"Ok": ...}` or `{"Err": ...}`. Retry after any status but 200.
        RetryChange(key): ChangeRequest => Result<ChangeAnswer, Failure> =
            post("changes/{key}/retry", AnyApp);
        /// Stores a packed app.
        PutBundle: Raw => BundleStored = put("bundles", AnyApp);
        /// With `Upgrade: rung-run`: status 101, then the frames of a run.
        AttachRun(run): () => Raw = get("runs/{run}/attach", OperateRun);
        /// Log lines. It takes `app`, `role`, `node`, `lines` and `follow`.
        ReadLogs: () => LogLine = get("logs", InspectQuery);
        /// Log lines and gaps. It also takes `since`, `until`, `grep`, `ignore_case`, `requests`,
        /// `status` and `show_query`.
        SearchLogs: () => LogRecord = get("logs/search", InspectQuery);
        /// Recent requests by route and by client. It takes `app`, `since` and `sort`.
        GetTraffic: () => TrafficTop = get("routes", InspectQuery);
        /// What each node did for a request.
        GetTrace(id): () => Vec<TraceStep> = get("traces/{id}", InspectAll);
        /// The findings of `ctl doctor`.
        ListFindings: () => Vec<Finding> = get("doctor", AnyRole);
        /// The tiers, by ascending headroom.
        GetCapacity: () => Vec<TierCapacity> = get("capacity", AnyRole);
        /// Whether the cluster can lose nodes: by name, by data center, or by number.
        CheckLoss: () => CanLose = get("can-lose/...", AnyRole);
        /// The names of an app's variables.
        ListEnv(app): () => Vec<EnvName> = get("apps/{app}/env", Inspect);
        /// A backup, with its position in the header `rung-position`.
        DownloadDump(database): () => Raw =
            long_post("dumps/{database}", Operate).audit("download a backup of the database {}");
        /// Restores the backup in the body, once all of it has arrived.
        UploadDump(database): Raw => RestoreReport =
            put("dumps/{database}", Preview).audit("restore the database {} from an upload");
        /// The same, and creates the roles of the dump.
        UploadDumpWithRoles(database): Raw => RestoreReport =
            put("dumps/{database}/with-roles", Admin)
                .audit("restore the database {} from an upload");
        /// The restorable ranges of an archive on the node.
        InspectArchive: ArchiveRequest => ArchiveContent = long_post("archives", Local);
        /// The audit log.
        ListAudit: () => Vec<AuditEntry> = get("audit", Admin);
        /// All operators, and the hash of the CA.
        ListOperators: () => Operators = get("operators", Admin);
        /// The join tokens.
        ListTokens: () => Vec<Token> = get("tokens", Admin);
        /// Creates a join token.
        CreateToken: TokenRequest => TokenCreated =
            post("tokens", Admin).audit("request a join token");
        /// Revokes a join token.
        RevokeToken(token): () => Token =
            delete("tokens/{token}", Admin).audit("request to revoke token {}");
        /// Injects a fault.
        InjectFault: FaultRequest => ChaosDone = post("chaos", Admin).audit("inject a fault");
        /// Rebuilds the control group from this node's log.
        RecoverCluster: RecoverRequest => ClusterRecovered = long_post("recover", Local);
        /// A link to the read-only dashboard.
        CreateSession: () => SessionLink = post("sessions", Local);
    }

    /// Only on the operator port
    RemoteApi {
        /// The cluster's name and the token's operator.
        GetLogin: () => Login = get("login", AnyRole);
        /// With `Upgrade: rung-tunnel`: status 101, then a connection to the role's port.
        OpenTunnel(role, app): () => Raw =
            get("tunnels/{db|files|cache|queue|redis}/{app}", Operate);
    }

    /// Alerts
    AlertApi {
        /// The alerts, rules and receivers.
        ListAlerts: () => Alerts = get("roles/control/alerts", AnyRole);
        /// Sends a test notification to every receiver.
        TestReceivers: () => Vec<ReceiverTest> = post("roles/control/alerts/test", Admin);
        /// The same for one receiver.
        TestReceiver(receiver): () => Vec<ReceiverTest> =
            post("roles/control/alerts/test/{receiver}", Admin);
    }

    /// Log drains
    LogDrainApi {
        /// The log drains, with the problems that nodes report.
        ListLogDrains: () => Vec<ListedLogDrain> = get("roles/control/log-drains", InspectAll);
    }

    /// Off-site backups
    BackupApi {
        /// The target, and the progress of each app.
        GetBackupStatus: () => BackupStatus = get("roles/control/backup", InspectAll);
        /// Reserves a target for this cluster. A directory needs the Unix socket.
        ClaimBackupTarget: BackupSetup => BackupClaim =
            long_post("roles/control/backup/claim", Admin).audit("claim a backup target");
        /// Makes every node upload now.
        FlushBackups: () => BackupStatus = long_post("roles/control/backup/flush", Admin);
        /// Starts a trial restore.
        StartTrialRestore: () => BackupStatus = long_post("roles/control/backup/trial", Admin);
        /// Plans or starts the restore of an app.
        RestoreApp: AppRestoreRequest => ChangeAnswer =
            long_post("roles/control/backup/restore", Admin).audit("request a restore of an app");
        /// Plans or starts the fork of a database. It needs `name` and `ttl_ms`.
        ForkDatabase: AppRestoreRequest => ChangeAnswer =
            long_post("roles/control/backup/fork", Admin).audit("request a fork of a database");
    }

    /// Databases
    DbApi {
        /// The statements, sessions and shard key values of all databases.
        GetDatabaseTop: () => DatabaseTop = get("databases", AnyApp);
        /// Internal: serves `POST archives`.
        ReadArchive: ArchiveRequest => ArchiveContent = get("roles/db/archives", Local);
        /// The URLs of a database.
        GetDatabaseUrl(database): () => DatabaseUrl =
            get("databases/{database}/url", Operate).audit("read the password of the database {}");
        /// The same for another login.
        GetLoginUrl(database, login): () => DatabaseUrl =
            get("databases/{database}/url/{login}", Operate)
                .audit("read the password of a login of the database {}");
        /// The roles of a database.
        ListDatabaseRoles(database): () => Vec<DatabaseRole> =
            get("databases/{database}/roles", Inspect);
        /// The settings of a database.
        ListDatabaseSettings(database): () => Vec<DatabaseSetting> =
            get("databases/{database}/settings", Inspect);
        /// The current values of an app's `[metrics]`.
        ListAppMetrics(database): () => Vec<AppMetric> =
            get("databases/{database}/metrics", Inspect);
        /// The findings about statements that the embedded engine has refused.
        ListUnsupported(database): () => Vec<Finding> =
            get("databases/{database}/unsupported", Operate);
        /// Terminates a session.
        TerminateSession(database): TerminateRequest => SqlSession =
            long_post("databases/{database}/terminate", Admin)
                .audit("terminate a session of the database {}");
        /// Writes a backup on the node. A path needs the Unix socket.
        BackUpDatabase(database): BackupRequest => BackupDone =
            long_post("databases/{database}/backup", Admin).audit("back up the database {}");
        /// Restores a backup from a file on the node.
        RestoreDatabase(database): BackupRequest => RestoreReport =
            long_post("databases/{database}/restore", Local);
        /// The same, and creates the roles of the dump.
        RestoreWithRoles(database): BackupRequest => RestoreReport =
            long_post("databases/{database}/restore-with-roles", Local);
        /// Point-in-time recovery from an archive on the node.
        RestoreArchive(database): ArchiveRestore => RestoreReport =
            long_post("databases/{database}/restore-archive", Local);
        /// Starts a scrub.
        ScrubDatabase(database): ScrubRequested => ScrubStarted =
            long_post("databases/{database}/scrub", Admin).audit("scrub the database {}");
        /// The risks of a move to PostgreSQL.
        CheckMove(database): () => Vec<Finding> = get("databases/{database}/move", Admin);
        /// Copies an embedded database to PostgreSQL.
        MoveDatabase(database): MoveRequest => MoveDone =
            long_post("databases/{database}/move", Admin)
                .audit("move the database {} to PostgreSQL");
        /// The progress of an import.
        GetImport(database): () => ImportStatus = get("roles/db/{database}/import", Admin);
        /// Starts, finishes or cancels an import.
        SubmitImport(database): ImportRequest => ImportStatus =
            long_post("roles/db/{database}/import", Admin)
                .audit("start, finish or cancel an import into {}");
        /// Checks the source of an import.
        PlanImport(database): ImportRequest => ImportPlan =
            long_post("roles/db/{database}/import/plan", Admin)
                .audit("check the source of an import into {}");
        /// The files of unreplicated writes.
        ListTails(database): () => Vec<Tail> = get("databases/{database}/tails", Inspect);
        /// Replays one of them.
        ReplayTail(database): TailRequest => TailReplayed =
            long_post("databases/{database}/tails/replay", Admin)
                .audit("replay writes into the database {}");
        /// The writes in one of them.
        GetTail(database, file): () => TailPage = get("databases/{database}/tails/{file}", Admin)
            .audit("read unreplicated writes of the database {}");
        /// The shards and their tables.
        ListShards(database): () => Shards = get("databases/{database}/shards", Inspect);
        /// Suggested shard keys. It quotes statements of all databases.
        GetShardAdvice(database): () => ShardAdvice =
            get("databases/{database}/shards/advice", InspectAll);
        /// The busiest values of shard keys.
        ListHotShardKeys(database): () => HotShardKeys =
            get("databases/{database}/shards/hot", Operate);
        /// The shard of a key.
        LocateShardKey(database): KeyRequest => KeyPlace =
            post("databases/{database}/shards/locate", Operate);
        /// Sets the shard key of an embedded database's table.
        SetShardKey(database): TableSpreadRequest => Shards =
            post("databases/{database}/shards/tables", Admin)
                .audit("set a shard key of the database {}");
        /// Tries a change of sharding on PostgreSQL.
        RehearseSharding(database): ShardChange => ShardRehearsal =
            long_post("databases/{database}/shards/rehearse", Admin)
                .audit("rehearse sharding the database {}");
    }

    /// Caches
    CacheApi {
        /// The slots and caches of each node.
        ListCaches: () => CacheOverview = get("roles/cache", AnyRole);
        /// The URL of an app's cache.
        GetCacheUrl(app): () => CacheUrl =
            get("roles/cache/urls/{app}", Operate).audit("read the password of the cache of {}");
        /// The most used and the largest keys.
        GetCacheTop(app): () => CacheTop = get("roles/cache/top/{app}", Operate);
        /// The slot and the node of a key.
        LocateCacheKey(app, key): () => CacheKey = get("roles/cache/places/{app}/{key}", Inspect);
        /// The value of a key.
        GetCacheKey(app, key): () => CacheValue =
            get("roles/cache/keys/{app}/{key}", Operate).audit("read a key in the cache of {}");
        /// Sets a key.
        SetCacheKey(app, key): CacheEntry => () = long_post("roles/cache/keys/{app}/{key}", Operate)
            .audit("set a key in the cache of {}");
        /// Deletes all keys.
        FlushCache(app): () => () =
            long_post("roles/cache/flush/{app}", Operate).audit("flush the cache of {}");
    }

    /// Queues
    QueueApi {
        /// All queues and backlogs.
        ListQueues: () => QueueList = get("roles/queue", AnyRole);
        /// The URL of an app's queues.
        GetQueueUrl(app): () => QueueUrl =
            get("roles/queue/urls/{app}", Operate).audit("read the password of the queues of {}");
        /// One queue.
        GetQueue(app, queue): () => QueueDetail = get("roles/queue/queues/{app}/{queue}", Inspect);
        /// The first jobs that wait.
        ListJobs(app, queue, count): () => WaitingJobs =
            get("roles/queue/queues/{app}/{queue}/jobs/{count}", Operate).audit("read jobs of {}");
        /// Deletes the jobs that wait.
        PurgeQueue(app, queue): () => JobsRemoved =
            long_post("roles/queue/queues/{app}/{queue}/purge", Operate)
                .audit("purge a queue of {}");
        /// Deletes a queue.
        DeleteQueue(app, queue): QueueDeletion => JobsRemoved =
            long_post("roles/queue/queues/{app}/{queue}/delete", Operate)
                .audit("delete a queue of {}");
        /// Returns dead letters to their queues.
        ReplayJobs(app, queue): ReplayRequest => JobsReplayed =
            long_post("roles/queue/queues/{app}/{queue}/replay", Operate)
                .audit("replay dead letters of {}");
    }

    /// Buckets
    FilesApi {
        /// All buckets.
        ListBuckets: () => Vec<BucketInfo> = get("roles/files", AnyRole);
        /// The endpoint and the keys of an app's bucket.
        GetBucketAccess(app): () => BucketAccess =
            get("roles/files/{app}/access", Operate).audit("read the keys of the bucket of {}");
        /// The first of these prefixes that may have objects whose private ACL is not honored yet.
        FindPrivateObjects(app): Vec<String> => Option<String> =
            query("roles/files/{app}/private-objects", Operate);
    }

    /// Redis
    RedisApi {
        /// The Redis of each app.
        ListRedis: () => Vec<RedisInfo> = get("roles/redis", AnyRole);
        /// The URL of an app's Redis.
        GetRedisUrl(app): () => RedisUrl =
            get("roles/redis/{app}/url", Operate).audit("read the URL of the Redis of {}");
    }

    /// Apps
    WebApi {
        /// All cron jobs.
        ListCronJobs: () => Vec<CronJob> = get("roles/web/cron", AnyRole);
        /// The stores and volumes of all apps.
        ListStores: () => Vec<StoreInfo> = get("roles/web/stores", AnyRole);
        /// The retained releases, newest first.
        ListReleases(app): () => Vec<AppRelease> = get("roles/web/releases/{app}", Inspect);
        /// The history of releases, newest first.
        GetReleaseHistory(app): () => Vec<ReleaseSummary> =
            get("roles/web/releases/{app}/history", Inspect);
        /// Recent runs, newest first.
        ListRuns(app): () => Vec<AppRun> = get("roles/web/runs/{app}", Inspect);
        /// Whether the app's image runs as a container by default.
        GetContainerDefault(app): () => Option<bool> = get("roles/web/images/{app}", Inspect);
        /// Those of the given layers that need no upload.
        ReuseLayers(app): BTreeSet<Digest> => Vec<Digest> =
            long_post("roles/web/images/{app}", Operate);
        /// Warnings about files that a restart discards.
        CheckUnsavedFiles(app): () => Vec<Finding> = get("roles/web/unsaved/{app}", Inspect);
        /// Those files, given the volume of the next release.
        ListUnsavedFiles(app): Vec<PlannedMount> => Vec<UnsavedFiles> =
            query("roles/web/unsaved/{app}", Operate);
        /// The variables of the app's stores, given the addresses of tunnels.
        GetStoreVariables(app): BTreeMap<Role, SocketAddr> => BTreeMap<String, String> =
            query("roles/web/variables/{app}", Operate)
                .audit("read the passwords of the stores of {}");
    }

    /// Autoscaling
    WorkerApi {
        /// The reason for the number of processes in each group.
        ListScaling: () => Vec<Scaling> = get("roles/worker/scaling", AnyRole);
    }

    /// Load balancers
    LbApi {
        /// The certificate of each domain.
        ListCertificates: () => Certificates = get("roles/lb/certificates", AnyRole);
        /// The domains that were added to an app, with their certificates.
        ListDomains(app): () => Vec<DomainCertificate> = get("roles/lb/domains/{app}", Inspect);
        /// Checks a certificate and its key.
        ReadCertificate: CertificateFiles => IssuedCertificate =
            post("roles/lb/certificates/read", Admin);
        /// Sends a traced request to a load balancer.
        VisitApp(address, host, path): () => Visit =
            get("roles/lb/visits/{address}/{host}/{path}", InspectAll);
    }

    /// CDN
    CdnApi {
        /// The most or the least requested assets.
        ListCdnAssets(order, count): () => CdnStored =
            get("roles/cdn/{top|cold}/{count}", InspectAll);
    }

    /// DNS
    DnsApi {
        /// All zones.
        ListZones: () => Vec<DnsZone> = get("roles/dns", InspectAll);
        /// The client networks of each data center.
        GetNearNetworks: () => BTreeMap<String, Vec<Prefix>> = get("roles/dns/near", InspectAll);
        /// The geo database, and the locations of data centers.
        GetGeoRouting: () => GeoRouting = get("roles/dns/geo", InspectAll);
        /// The secondary name servers.
        ListSecondaries: () => Vec<Secondary> = get("roles/dns/secondaries", InspectAll);
        /// The addresses that the cluster returns for a host.
        ResolveHost(host): () => NameAnswer = get("roles/dns/addresses/{host}", InspectAll);
        /// The zone file of a domain.
        GetZoneFile(domain): () => String = get("roles/dns/files/{domain}", InspectAll);
        /// Findings about its records.
        CheckZone(domain): () => Vec<Finding> = get("roles/dns/check/{domain}", InspectAll);
        /// The records to create if the domain stays at its DNS provider.
        ListProviderRecords(domain): () => Vec<DnsRecord> =
            get("roles/dns/provider/{domain}", InspectAll);
        /// Findings about the records that a resolver returns.
        CheckPublished(domain): () => Vec<Finding> =
            get("roles/dns/published/{domain}", InspectAll);
        /// The same, with a query to an address of the client's choice.
        CheckPublishedAt(domain, resolver): () => Vec<Finding> =
            get("roles/dns/published/{domain}/{resolver}", Admin);
        /// A finding about the DS record.
        CheckDsRecord(domain): () => Finding = get("roles/dns/ds/{domain}", InspectAll);
        /// The same, with a query to an address of the client's choice.
        CheckDsRecordAt(domain, resolver): () => Finding =
            get("roles/dns/ds/{domain}/{resolver}", Admin);
        /// Parses a zone file or a record.
        ReadDnsText: DnsText => DnsRead = post("roles/dns/read", Admin);
    }
}
