//! Commands that `ctl` runs on an app's cache.

use std::time::Duration;

use bytes::BytesMut;
use rung_resp::{frames, write_request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::connection;
use crate::server::Server;

/// How long a command may take.
const ASK: Duration = Duration::from_secs(10);

/// A plain reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    Nothing,
    Text(Vec<u8>),
    Number(i64),
}

impl Answer {
    fn read(reply: &[u8]) -> Result<Self, String> {
        let line = |reply: &[u8]| String::from_utf8_lossy(reply).trim_end()[1..].to_owned();
        match reply.first() {
            Some(b'-') => Err(line(reply)),
            Some(b'+') => Ok(Self::Text(line(reply).into_bytes())),
            Some(b':') => Ok(Self::Number(frames::integer(reply))),
            _ => Ok(frames::text(reply).map_or(Self::Nothing, |text| Self::Text(text.to_vec()))),
        }
    }
}

impl Server {
    /// Has a command carried out as a client of the app would, wherever its keys are.
    ///
    /// # Errors
    /// What Redis would say, or why there is no reply.
    pub async fn ask(&self, app: &str, words: &[&[u8]]) -> Result<Answer, String> {
        Answer::read(&self.ask_for(app, words).await?)
    }

    /// The same, with the reply as it is.
    pub(crate) async fn ask_for(&self, app: &str, words: &[&[u8]]) -> Result<BytesMut, String> {
        let app = self.shared.app(app).ok_or_else(|| format!("{app} has no cache on this node"))?;
        let mut mine = {
            let _there = self.pool.first().enter();
            connection::pipe(&self.shared, app)
        };
        let mut request = Vec::new();
        write_request(&mut request, words.iter());
        let asking = async {
            mine.write_all(&request).await?;
            let mut reply = BytesMut::new();
            while frames::end(&reply, 0).is_none() {
                if mine.read_buf(&mut reply).await? == 0 {
                    return Err(std::io::Error::other("the node that owns the key is unreachable"));
                }
            }
            Ok(reply)
        };
        let reply = tokio::time::timeout(ASK, asking).await.map_err(|_| "the command timed out")?;
        reply.map_err(|error| error.to_string())
    }
}
