//! `ctl run --local`: runs a process on this machine against the stores of an app.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;

use rung_api::endpoints::GetStoreVariables;
use rung_proto::{Code, Failure, Role};
use rustix::process::{Pid, Signal, getpgrp, kill_process};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use super::killed_by;
use super::terminal::Signals;
use crate::client::Client;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::clean;
use crate::tunnel::Tunnel;

const STORES: [Role; 5] = [Role::Db, Role::Redis, Role::Cache, Role::Queue, Role::Files];

pub async fn run(
    screen: &Screen,
    client: &Client,
    app: &str,
    argv: &[String],
) -> Result<Exit, Trouble> {
    let (mut addresses, mut tunnels) = (BTreeMap::new(), JoinSet::new());
    // On a node, the stores are on this machine already.
    for role in STORES.into_iter().filter(|_| client.is_remote()) {
        let tunnel = Tunnel::open(client, role, app, 0).await?;
        addresses.insert(role, tunnel.address);
        tunnels.spawn(tunnel.serve());
    }
    let variables = client.call(GetStoreVariables::new(app), &addresses).await?;
    let mut signals = Signals::catch()
        .map_err(|error| Trouble::internal("signals cannot be forwarded", error))?;
    let program = argv.first().map_or("", String::as_str);
    let mut command = Command::new(program);
    command.args(argv.iter().skip(1)).envs(variables).env_remove("RUNG_TOKEN");
    let mut child = command.spawn().map_err(|error| {
        Failure::new(Code::NotFound, format!("cannot start {program} on this machine"))
            .because(error)
            .next("install it, or remove --local to run it on a node")
    })?;
    let status = loop {
        tokio::select! {
            status = child.wait() => break status,
            signal = signals.next() => forward(signal, &child),
            Some(Ok(failure)) = tunnels.join_next() => {
                screen.note(&format!("a tunnel was closed: {}", clean(&failure.to_string())));
            }
        }
    };
    let status = status.map_err(|error| Trouble::internal("cannot wait for the command", error))?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or_else(|| killed_by(status.signal().unwrap_or_default()), Exit::Command))
}

fn forward(signal: i32, child: &Child) {
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let Some((pid, signal)) = pid.zip(Signal::from_named_raw(signal)) else { return };
    // The terminal has sent Ctrl-C to the whole foreground group.
    let is_foreground = std::fs::File::open("/dev/tty")
        .is_ok_and(|tty| rustix::termios::tcgetpgrp(tty) == Ok(getpgrp()));
    if !(is_foreground && [Signal::INT, Signal::QUIT].contains(&signal)) {
        let _ = kill_process(pid, signal);
    }
}
