//! `[db]`: the app's database.

use rung_api::{DatabaseRole, Engine, Locale};
use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::limits::{ResourceLimits, limits};
use super::{DEFAULT_REPLICAS, MAX_REPLICAS, ManifestError, Reader};

/// An idle server with its shared buffers takes about half of this.
const MIN_MEMORY_BYTES: u64 = 128 << 20;
/// With less, a busy server fails its health checks.
const MIN_MILLICPUS: u32 = 100;

/// The database of an app. It has the app's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Db {
    /// Replicas beside the primary.
    pub replicas: u32,
    /// The engine, if the app specifies one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<Engine>,
    /// The locale that it is created with, on PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<Locale>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<TransactionPool>,
    /// Whether queries on `DATABASE_URL` are spread over the PostgreSQL replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replica_reads: bool,
    /// Whether that includes the first queries of a transaction.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub transaction_reads: bool,
    /// The memory and CPU of each PostgreSQL server.
    #[serde(default, skip_serializing_if = "ResourceLimits::is_empty")]
    pub limits: ResourceLimits,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency: Option<Consistency>,
}

/// The default of `rung.read` on `DATABASE_URL`, on the embedded engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Consistency {
    Session,
    PreferCurrent,
    Current,
}

impl Consistency {
    /// The value of `rung.read`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Session => "session",
            Self::PreferCurrent => "prefer-current",
            Self::Current => "current",
        }
    }
}

/// Clients share the sessions of a PostgreSQL server between transactions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TransactionPool {
    /// Server sessions per node. The default depends on `max_connections`.
    pub size: Option<u16>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawDb {
    replicas: Option<Spanned<u32>>,
    engine: Option<Spanned<String>>,
    locale: Option<Spanned<String>>,
    login: Option<Spanned<String>>,
    pool: Option<Spanned<String>>,
    pool_size: Option<Spanned<u16>>,
    reads: Option<Spanned<String>>,
    consistency: Option<Consistency>,
    memory: Option<Spanned<String>>,
    cpu: Option<Spanned<f64>>,
}

pub(super) fn limits_of(reader: Reader<'_>, raw: &RawDb) -> Result<ResourceLimits, ManifestError> {
    let parsed = limits(reader, &raw.memory, &raw.cpu, &None)?;
    let engine = raw.engine.as_ref().and_then(|engine| engine.get_ref().parse::<Engine>().ok());
    let check = |key: &str, is_enough: bool, min: &str| match engine {
        Some(Engine::Postgres) if is_enough => Ok(()),
        Some(Engine::Postgres) => Err(format!("{key} of a database must be at least {min}")),
        _ => Err(format!("{key} needs engine = \"postgres\"")),
    };
    let has_memory = parsed.memory_bytes >= Some(MIN_MEMORY_BYTES);
    reader.optional(&raw.memory, |_| check("memory", has_memory, "\"128MB\""))?;
    reader.optional(&raw.cpu, |_| check("cpu", parsed.millicpus >= Some(MIN_MILLICPUS), "0.1"))?;
    Ok(parsed)
}

impl super::Manifest {
    /// The cluster format from which `[db] login` may name the owner, and an import can require it.
    pub const OWNER_LOGIN_FORMAT: u32 = 22;
}

pub(super) fn login_of(
    reader: Reader<'_>,
    raw: &RawDb,
    app: &str,
) -> Result<Option<String>, ManifestError> {
    let engine = raw.engine.as_ref().and_then(|engine| engine.get_ref().parse::<Engine>().ok());
    reader.optional(&raw.login, |name| {
        if engine != Some(Engine::Postgres) {
            return Err("a login needs engine = \"postgres\"".to_owned());
        }
        if name != app {
            DatabaseRole::check_login_name(name, app).map_err(|error| error.to_string())?;
        }
        Ok(name.to_owned())
    })
}

/// An error has the offset of the invalid value.
pub(super) fn db_of(raw: &RawDb, limits: ResourceLimits) -> Result<Db, (usize, String)> {
    let engine = raw.engine.as_ref().map(|engine| {
        engine.get_ref().parse::<Engine>().map_err(|message| (engine.span().start, message))
    });
    let engine = engine.transpose()?;
    let replicas = match &raw.replicas {
        Some(count) if *count.get_ref() > MAX_REPLICAS => {
            let message = format!("a database can have at most {MAX_REPLICAS} replicas");
            return Err((count.span().start, message));
        }
        Some(count) => *count.get_ref(),
        None => DEFAULT_REPLICAS,
    };
    let locale = raw.locale.as_ref().map(|locale| {
        let parsed = match engine {
            Some(Engine::Postgres) => locale.get_ref().parse::<Locale>().map_err(|e| e.to_string()),
            _ => Err("a locale needs engine = \"postgres\"".to_owned()),
        };
        parsed.map_err(|message| (locale.span().start, message))
    });
    let reads = raw.reads.as_ref().map(|it| (it.get_ref().as_str(), it.span().start));
    let (replica_reads, transaction_reads) = match reads {
        None | Some(("primary", _)) => (false, false),
        Some(("replicas", _)) => (true, false),
        Some(("replicas-in-transactions", _)) => (true, true),
        Some((_, at)) => {
            let expected = r#"expected "primary", "replicas" or "replicas-in-transactions""#;
            return Err((at, expected.to_owned()));
        }
    };
    Ok(Db {
        replicas,
        replica_reads,
        transaction_reads,
        consistency: raw.consistency,
        engine,
        locale: locale.transpose()?,
        pool: pool_of(raw, engine)?,
        limits,
    })
}

fn pool_of(
    raw: &RawDb,
    engine: Option<Engine>,
) -> Result<Option<TransactionPool>, (usize, String)> {
    let (span, message) = match (&raw.pool, &raw.pool_size) {
        (None, None) => return Ok(None),
        (None, Some(size)) => (size.span(), "pool_size needs pool = \"transaction\""),
        (Some(pool), _) if pool.get_ref() != "transaction" => {
            (pool.span(), "expected \"transaction\"; omit pool to give each client its own session")
        }
        (Some(pool), _) if engine != Some(Engine::Postgres) => {
            (pool.span(), "pooling needs engine = \"postgres\"")
        }
        (_, Some(size)) if !(1..=10_000).contains(size.get_ref()) => {
            (size.span(), "pool_size must be between 1 and 10000")
        }
        (_, size) => {
            return Ok(Some(TransactionPool { size: size.as_ref().map(|it| *it.get_ref()) }));
        }
    };
    Err((span.start, message.to_owned()))
}
