//! The real `ctl` against a real admin server with a fake cluster behind it.

mod alerts;
mod changes;
mod console;
mod dashboard;
mod deploy;
#[path = "../../../node/host/admin/tests/admin/fake.rs"]
mod fake;
mod logs;
mod looks;
mod lost;
mod naming;
mod node_end;
mod run;
