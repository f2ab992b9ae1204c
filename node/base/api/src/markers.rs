//! Text that `ctl` recognizes in the responses of nodes. Other versions write and read it too, so
//! it is part of the protocol. Each marker is written and read only here.

use rung_proto::{Code, Failure, OperationId};

/// The name of the step that must not be canceled, because it may be migrating a database.
pub const RELEASE_STEP: &str = "run the release command";
pub const SEVERAL_APPS: &str = "there is more than one app";
pub const SEVERAL_DATABASES: &str = "there are several databases";
pub const SEVERAL_QUEUES: &str = "several apps have a queue named";
const OPERATION: &str = "operation ";

/// Whether a command changed nothing because it names no app, and several would fit.
pub fn is_ambiguous(failure: &Failure) -> bool {
    let markers = [SEVERAL_APPS, SEVERAL_DATABASES, SEVERAL_QUEUES];
    failure.code == Code::Usage && markers.iter().any(|it| failure.what.starts_with(it))
}

/// The refusal of a change that conflicts with a running operation.
pub fn blocked_by(id: OperationId, summary: &str) -> Failure {
    Failure::new(Code::OperationRunning, format!("{OPERATION}{id} is changing the same resource"))
        .because(summary)
        .next(format!("wait with `ctl op watch {id}`, then try again"))
}

/// The operation of a refusal from [`blocked_by`].
pub fn blocker(refusal: &Failure) -> Option<OperationId> {
    refusal.what.strip_prefix(OPERATION)?.split(' ').next()?.parse().ok()
}

/// How the summary of an app's deploy begins.
pub fn deploy_of(app: &str) -> String {
    format!("deploy {app} ")
}
