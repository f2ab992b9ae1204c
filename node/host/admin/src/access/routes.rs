//! The table of endpoints.

use self::Need::{Admin, AnyApp, History, Inspect, Local, Logs, Operate, Routes, Run, Status};

/// The [`Right`](super::Right) that an endpoint needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    Status,
    /// For the app in the path, or for the whole cluster if there is none.
    Inspect,
    /// For the app in the path.
    Operate,
    AnyApp,
    Admin,
    Local,
    /// `Inspect`, for the app that the query selects.
    History,
    /// `Inspect`, for the app in the query.
    Logs,
    /// The same, with the parameters of `routes`.
    Routes,
    /// `Operate`, for the app of the run in the path.
    Run,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Route {
    pub method: &'static str,
    /// The path below `/api/v1/`. `*` is one segment and `**` one or more. `{}` is the segment
    /// that names the app, database, run or token.
    pub path: &'static str,
    pub need: Need,
    /// The entry for the audit log, with `{}` as in the path. The leader checks the token
    /// again before it writes the entry. Changes have their own check and entry.
    pub audit: Option<&'static str>,
}

const fn route(method: &'static str, path: &'static str, need: Need) -> Route {
    Route { method, path, need, audit: None }
}

const fn get(path: &'static str, need: Need) -> Route {
    route("GET", path, need)
}

const fn post(path: &'static str, need: Need) -> Route {
    route("POST", path, need)
}

/// Every endpoint. `databases/...` is an alias of `roles/db/...`.
pub const ROUTES: &[Route] = &[
    get("login", Status),
    get("status", Status),
    get("top", Status),
    get("events", Status),
    get("doctor", Status),
    get("capacity", Status),
    get("can-lose/**", Status),
    get("operations", Status),
    get("operations/*", Status),
    get("idempotency-key", Status),
    get("logs", Logs),
    get("logs/search", Logs),
    get("routes", Routes),
    get("traces/*", Inspect),
    get("history", History),
    get("apps/{}/env", Inspect),
    // The change in the body is checked as well.
    post("operations", AnyApp),
    post("changes/*", AnyApp),
    post("changes/*/retry", AnyApp),
    route("PUT", "bundles", AnyApp),
    get("runs/{}/attach", Run),
    get("tunnels/db/{}", Operate),
    get("tunnels/files/{}", Operate),
    get("tunnels/cache/{}", Operate),
    get("tunnels/queue/{}", Operate),
    get("tunnels/redis/{}", Operate),
    post("dumps/{}", Operate).audited("download a backup of the database {}"),
    route("PUT", "dumps/{}", Admin).audited("restore the database {} from an upload"),
    route("PUT", "dumps/{}/with-roles", Admin).audited("restore the database {} from an upload"),
    get("audit", Admin),
    get("operators", Admin),
    get("tokens", Admin),
    post("tokens", Admin).audited("request a join token"),
    route("DELETE", "tokens/{}", Admin).audited("request to revoke token {}"),
    post("chaos", Admin).audited("inject a fault"),
    post("recover", Local),
    post("sessions", Local),
    post("archives", Local),
    // The role control.
    get("roles/control/alerts", Status),
    post("roles/control/alerts/test", Admin),
    post("roles/control/alerts/test/*", Admin),
    get("roles/control/backup", Inspect),
    post("roles/control/backup/claim", Admin).audited("claim a backup target"),
    post("roles/control/backup/flush", Admin),
    post("roles/control/backup/trial", Admin),
    post("roles/control/backup/restore", Admin).audited("request a restore of an app"),
    // The role db.
    // It includes values of shard keys, of all databases.
    get("roles/db", Admin),
    get("roles/db/archives", Local),
    get("roles/db/{}/settings", Inspect),
    get("roles/db/{}/move", Admin),
    get("roles/db/{}/metrics", Inspect),
    get("roles/db/{}/shards", Inspect),
    // Not for deployers: it quotes statements of all databases.
    get("roles/db/*/shards/advice", Inspect),
    get("roles/db/{}/shards/hot", Operate),
    get("roles/db/{}/tails", Inspect),
    get("roles/db/{}/tails/*", Admin).audited("read unreplicated writes of the database {}"),
    get("roles/db/{}/url", Operate).audited("read the password of the database {}"),
    get("roles/db/{}/url/*", Operate).audited("read the password of a login of the database {}"),
    get("roles/db/{}/roles", Inspect),
    post("roles/db/{}/shards/locate", Operate),
    post("roles/db/{}/shards/rehearse", Admin).audited("rehearse sharding the database {}"),
    post("roles/db/{}/shards/tables", Admin).audited("set a shard key of the database {}"),
    post("roles/db/{}/tails/replay", Admin).audited("replay writes into the database {}"),
    post("roles/db/{}/backup", Admin).audited("back up the database {}"),
    post("roles/db/{}/move", Admin).audited("move the database {} to PostgreSQL"),
    get("roles/db/{}/import", Admin),
    post("roles/db/{}/import", Admin).audited("start, finish or cancel an import into {}"),
    post("roles/db/{}/import/plan", Admin).audited("check the source of an import into {}"),
    post("roles/db/{}/scrub", Admin).audited("scrub the database {}"),
    post("roles/db/{}/terminate", Admin).audited("terminate a session of the database {}"),
    post("roles/db/{}/restore", Local),
    post("roles/db/{}/restore-with-roles", Local),
    post("roles/db/{}/restore-archive", Local),
    // The role cache.
    get("roles/cache", Status),
    get("roles/cache/places/{}/*", Inspect),
    get("roles/cache/top/{}", Operate),
    get("roles/cache/urls/{}", Operate).audited("read the password of the cache of {}"),
    get("roles/cache/keys/{}/*", Operate).audited("read a key in the cache of {}"),
    post("roles/cache/keys/{}/*", Operate).audited("set a key in the cache of {}"),
    post("roles/cache/flush/{}", Operate).audited("flush the cache of {}"),
    // The role queue.
    get("roles/queue", Status),
    get("roles/queue/queues/{}/*", Inspect),
    get("roles/queue/urls/{}", Operate).audited("read the password of the queues of {}"),
    get("roles/queue/queues/{}/*/jobs/*", Operate).audited("read jobs of {}"),
    post("roles/queue/queues/{}/*/purge", Operate).audited("purge a queue of {}"),
    post("roles/queue/queues/{}/*/delete", Operate).audited("delete a queue of {}"),
    post("roles/queue/queues/{}/*/replay", Operate).audited("replay dead letters of {}"),
    // The role files.
    get("roles/files", Status),
    get("roles/files/{}/access", Operate).audited("read the keys of the bucket of {}"),
    get("roles/redis", Status),
    get("roles/redis/{}/url", Operate).audited("read the URL of the Redis of {}"),
    // The roles web and worker.
    get("roles/web/cron", Status),
    get("roles/web/stores", Status),
    get("roles/web/releases/{}", Inspect),
    get("roles/web/releases/{}/history", Inspect),
    get("roles/web/images/{}", Inspect),
    post("roles/web/images/{}", Operate),
    get("roles/web/runs/{}", Inspect),
    get("roles/web/unsaved/{}", Inspect),
    post("roles/web/unsaved/{}", Operate),
    post("roles/web/variables/{}", Operate).audited("read the passwords of the stores of {}"),
    get("roles/worker/scaling", Status),
    // The roles lb and cdn.
    get("roles/lb/certificates", Status),
    get("roles/lb/visits/*/*/*", Inspect),
    post("roles/lb/certificates/read", Admin),
    get("roles/cdn/top/*", Inspect),
    get("roles/cdn/cold/*", Inspect),
    // The role dns.
    get("roles/dns", Inspect),
    get("roles/dns/near", Inspect),
    get("roles/dns/geo", Inspect),
    get("roles/dns/secondaries", Inspect),
    get("roles/dns/addresses/*", Inspect),
    get("roles/dns/files/*", Inspect),
    get("roles/dns/check/*", Inspect),
    get("roles/dns/provider/*", Inspect),
    get("roles/dns/published/*", Inspect),
    get("roles/dns/ds/*", Inspect),
    // It sends a query to an address of the client's choice.
    get("roles/dns/ds/*/*", Admin),
    get("roles/dns/published/*/*", Admin),
    post("roles/dns/read", Admin),
];

impl Route {
    const fn audited(self, action: &'static str) -> Self {
        Self { audit: Some(action), ..self }
    }

    /// If the path matches, the value of its `{}`, if it has one.
    fn capture<'a>(&self, path: &[&'a str]) -> Option<Option<&'a str>> {
        let (mut segments, mut subject) = (path.iter().copied(), None);
        for pattern in self.path.split('/') {
            let segment = segments.next()?;
            match pattern {
                "**" => return Some(subject),
                "{}" => subject = Some(segment),
                _ if pattern == "*" || pattern == segment => {}
                _ => return None,
            }
        }
        segments.next().is_none().then_some(subject)
    }
}

/// The route of a request, by the decoded segments of its path, and the value of its `{}`.
pub fn find_route<'a>(method: &str, path: &[&'a str]) -> Option<(&'static Route, Option<&'a str>)> {
    let path = match path {
        ["databases", rest @ ..] => [&["roles", "db"], rest].concat(),
        _ => path.to_vec(),
    };
    let mut routes = ROUTES.iter().filter(|route| route.method == method);
    routes.find_map(|route| Some((route, route.capture(&path)?)))
}
