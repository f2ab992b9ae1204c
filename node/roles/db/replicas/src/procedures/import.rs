//! `ctl db import`: its requests, and the actor that runs each phase on the database's primary.
//! `DESIGN.md` explains why the source and the copy never both accept writes.

mod job;
mod requests;
mod runner;

use rung_api::import::{ImportOptions, ImportPhase};
use rung_api::{Finding, Severity};
use rung_control_plane::State;
use rung_control_plane::state::import::ImportRecord;
use rung_control_plane::state::sealed::ClusterKey;
use rung_host::cluster::protocol::LeaderRequest;
use rung_host::machine::clock::now_ms;
use rung_host::{Host, finding};
use rung_postgres::Home;
use rung_postgres::import::{ImportError, Service};
use rung_proto::{Code, Failure};

pub(crate) use requests::serve;
pub use requests::{plan, status, submit};
pub use runner::spec;

use crate::member::handle::{Replicas, databases};
use crate::member::scratch::Scratch;

/// The imports that need an operator.
pub fn findings(state: &State) -> Vec<Finding> {
    let findings = databases(state).filter_map(|(database, _)| {
        let (name, import) = (&database.name, database.postgres.import.as_ref()?);
        let (severity, detail) = match &import.problem {
            Some(problem) => (Severity::Problem, format!("but {}", problem.what)),
            None if import.is_writable() => return None,
            None => (Severity::Warning, "so only read-only logins can connect".to_owned()),
        };
        let message = format!("the import of {name} is {}, {detail}", import.phase);
        let next = format!("see `ctl db import {name} --status`");
        Some(finding(severity, "import", message, &next).of_store(name))
    });
    findings.collect()
}

/// The record of the next step.
fn advance(record: &ImportRecord, phase: ImportPhase) -> ImportRecord {
    ImportRecord {
        step: record.step + 1,
        since_ms: now_ms(),
        phase,
        problem: None,
        ..record.clone()
    }
}

/// Fails if the import has moved on.
async fn commit(host: &Host, database: &str, record: ImportRecord) -> Result<(), Failure> {
    let request =
        LeaderRequest::SetImport { database: database.to_owned(), record: Box::new(record) };
    host.ask_leader(&request).await.map(drop)
}

/// The key for the source's password. It is derived from the cluster's, which only voters have.
async fn key(host: &Host, options: &ImportOptions) -> Result<ClusterKey, Failure> {
    let secret = host.named_password(format!("import/{}", options.slot())).await?;
    let key = secret.as_bytes().first_chunk().copied().map(ClusterKey::from_bytes);
    key.ok_or_else(|| Failure::new(Code::Internal, "a derived key is too short"))
}

async fn password(host: &Host, record: &ImportRecord) -> Result<String, Failure> {
    let key = key(host, &record.options).await?;
    let bytes = record.password.as_ref().and_then(|it| key.open(&record.options.source, it).ok());
    bytes.and_then(|it| String::from_utf8(it).ok()).ok_or_else(|| {
        Failure::new(Code::Internal, "the password of the source cannot be decrypted")
            .next("cancel the import with --force")
    })
}

/// The way to the source, and the directory that holds its password meanwhile. Blocks.
async fn service(
    replicas: &Replicas,
    home: Option<&Home>,
    options: &ImportOptions,
    password: &str,
) -> Result<(Service, Scratch), Failure> {
    let (address, scratch) = (options.source.parse()?, replicas.scratch.allocate().await);
    let service = Service::new(&scratch.home, home, options, &address, password);
    Ok((service.map_err(ImportError::Target)?, scratch))
}
