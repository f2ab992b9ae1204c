//! Who gets in, and as whom.

use std::sync::Arc;
use std::time::Duration;

use crate::server::{Place, Shared};
use crate::session::{Session, Setup};
use crate::statistics::count;
use crate::users::Identity;
use crate::wire::{
    self, ACCESS_REFUSED, Capabilities, NOT_ALLOWED, Output, Refusal, Socket, Stranger, WireError,
};

/// A client that was let in.
pub struct Entry {
    pub session: Session,
    pub app: String,
    /// Within which either side gives a sign of life.
    pub heartbeat: Option<Duration>,
    pub frame_max: usize,
    pub place: Place,
}

/// Lets a client in, or tells it why not.
pub async fn log_in(shared: &Arc<Shared>, socket: &mut Socket) -> Option<Entry> {
    let mut output = Output::default();
    match enter(shared, socket, &mut output).await {
        Ok(entry) => entry,
        Err(WireError::Refused(refusal)) => {
            output.close_connection(&refusal);
            wire::part(socket, &mut output).await;
            None
        }
        Err(WireError::Io(error)) => {
            tracing::debug!(role = "queue", %error, "a client handshake failed");
            None
        }
    }
}

async fn enter(
    shared: &Arc<Shared>,
    socket: &mut Socket,
    output: &mut Output,
) -> Result<Option<Entry>, WireError> {
    let Some(stranger) = wire::greet(socket, output).await? else {
        return Ok(None);
    };
    let Stranger { user, password, capabilities } = stranger;
    let identity = Identity::parse(&user);
    if !knows(shared, &identity.app, password).await {
        count(&shared.counters.logins_failed);
        return refuse_login(&user, capabilities);
    }
    let (agreed, virtual_host) = wire::tune(socket, output).await?;
    // Every app has a virtual host of its own name, and no other.
    if !["", "/", &identity.app].contains(&virtual_host.as_str()) {
        let why = format!("{} has no access to the virtual host {virtual_host}", identity.app);
        return Err(Refusal::new(NOT_ALLOWED, why).into());
    }
    let Some(place) = shared.place() else {
        count(&shared.counters.connections_refused);
        let limit = shared.config.limits.connections;
        let why = format!("this node has reached its connection limit of {limit}");
        return Err(Refusal::new(NOT_ALLOWED, why).into());
    };
    count(&shared.counters.connections);
    let setup = Setup {
        id: rand::random(),
        app: identity.app.clone(),
        instance: identity.instance,
        capabilities,
        agreed,
        max_message: shared.config.limits.message,
    };
    let hands = identity.instance.map(|instance| shared.instances.hands(instance));
    let mut session = Session::new(setup, hands);
    wire::open(&mut session.output);
    let heartbeat = (agreed.heartbeat > 0).then(|| Duration::from_secs(agreed.heartbeat.into()));
    let frame_max = agreed.frame_max;
    Ok(Some(Entry { session, app: identity.app, heartbeat, frame_max, place }))
}

/// Whether the password is the right one.
async fn knows(shared: &Arc<Shared>, app: &str, password: Vec<u8>) -> bool {
    let users = shared.users();
    if users.remembers(app, &password) {
        return true;
    }
    // It takes some milliseconds, in which this thread serves others.
    let app = app.to_owned();
    let checked = tokio::task::spawn_blocking(move || users.check(&app, &password));
    checked.await.unwrap_or(false)
}

/// Clients that do not ask to be told find the connection closed.
fn refuse_login(user: &str, capabilities: Capabilities) -> Result<Option<Entry>, WireError> {
    tracing::debug!(role = "queue", user, "a client failed to authenticate");
    if !capabilities.authentication_failure_close {
        return Ok(None);
    }
    Err(Refusal::new(ACCESS_REFUSED, "the user name or password is wrong").into())
}
