//! Finds the app of a new client, before its requests are relayed to the primary.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use rung_resp::{Input, Session, Step, find_user};
use rung_scram::Users;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Responds to a client until it sends a valid password. Returns its app and its unprocessed
/// requests, which start with that login, or `None` if it has left.
///
/// # Errors
/// When the connection fails.
pub async fn authenticate(
    client: &mut TcpStream,
    users: impl Fn() -> Arc<Users>,
) -> io::Result<Option<(String, BytesMut)>> {
    let mut session = Session::new(0, String::new());
    let mut input = Input::default();
    loop {
        let step = session.process(&mut input, None);
        client.write_all(&std::mem::take(&mut session.reply.out)).await?;
        match step {
            Step::Again => {}
            Step::Read => {
                input.tidy();
                input.buffer.reserve(1024);
                if client.read_buf(&mut input.buffer).await? == 0 {
                    return Ok(None);
                }
            }
            Step::Login(attempt) => match find_user(users(), &attempt).await {
                Some(app) => {
                    input.rewind();
                    input.tidy();
                    return Ok(Some((app, input.buffer)));
                }
                None => session.logged_in(attempt, None),
            },
            _ => return Ok(None),
        }
    }
}
