//! `ctl db terminate`.

use rung_api::endpoints::TerminateSession;
use rung_api::{SqlSession, TerminateRequest};
use rung_proto::Failure;

use crate::client::Client;
use crate::output::Screen;
use crate::render::databases;

pub async fn run(
    screen: &Screen,
    client: &Client,
    database: &str,
    request: &TerminateRequest,
) -> Result<(), Failure> {
    let session = client.call(TerminateSession::new(database), request).await?;
    let table = |it: &SqlSession| screen.table(&databases::sessions(std::slice::from_ref(it)));
    screen.show(&session, |it| vec![it.pid.to_string()], table);
    let verb = if request.dry_run { "would be" } else { "was" };
    screen.note(&format!("session {} {verb} terminated", session.pid));
    Ok(())
}
