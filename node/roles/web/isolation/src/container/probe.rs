//! Finds out whether this node can run containers, by starting one.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::{Spec, namespaces, supervisor};
use crate::exec::{EXEC_ARGUMENT, ExecSpec};
use crate::folders;
use crate::network::{NetworkError, NodeNetwork, Ports};
use crate::program::{NOT_FOUND, Program};
use crate::view::{Means, View};

const PRIVATE: &str = "run/container";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Why a node cannot run containers.
#[derive(Debug, thiserror::Error)]
pub enum Unsupported {
    #[error("{0}")]
    Sandbox(String),
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error("a test container failed: {0}")]
    Test(#[from] io::Error),
}

/// The test has a network namespace of its own, so it does not change the machine's. Blocks.
pub(crate) fn probe(helper: &Path, base: &Path) -> Result<(), Unsupported> {
    let result = std::thread::scope(|scope| {
        let result =
            std::thread::Builder::new().spawn_scoped(scope, || start(helper, base))?.join();
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    folders::remove(&base.join(PRIVATE));
    result
}

fn start(helper: &Path, base: &Path) -> Result<(), Unsupported> {
    let user = rung_bundle::owners::unassigned(0);
    namespaces::leave_network()?;
    let link = NodeNetwork::default().attach(user, true, Ports::One(80))?;
    folders::make(&base.join(PRIVATE), &[], Means::Copy, Some((user, user)))?;
    let (base, private, user_name) = (base.to_owned(), PRIVATE.into(), "rung-test".to_owned());
    let spec = ExecSpec {
        parent: std::process::id(),
        user: Some((user, user)),
        dir: "/".into(),
        view: Some(View { base, private, user_name, image: true, ..View::default() }),
        program: Some(Program::Arguments(vec!["/absent".to_owned()])),
        open_files: 1024,
        container: Some(Spec { namespaces: link.namespaces(), ..Spec::default() }),
        ..ExecSpec::default()
    };
    let mut command = Command::new(helper);
    command.arg(EXEC_ARGUMENT).env_clear().stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let spec = serde_json::to_vec(&spec).map_err(io::Error::other)?;
    // If it exits without reading, its output has the cause.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(&spec));
    if supervisor::wait(&mut child, TIMEOUT, || ())?.is_none() {
        child.kill()?;
    }
    let output = child.wait_with_output()?;
    // The image is empty, so the last step of a start, which executes the program, must fail.
    if output.status.code() == Some(NOT_FOUND) {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{} ({})", text.trim(), output.status)).into())
}
