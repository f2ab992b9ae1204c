//! The keys of an app that are used most, and the largest, on all nodes.

use std::cmp::Reverse;
use std::time::Duration;

use rung_resp::frames;
use tokio::time::{Instant, sleep_until};

use crate::server::Server;

/// A key that stands out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopKey {
    pub name: Vec<u8>,
    pub database: u8,
    /// Commands that were about it.
    pub commands: u64,
    /// Bytes that it takes with its value.
    pub bytes: u64,
}

/// What was found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Top {
    /// Commands about any key meanwhile.
    pub commands: u64,
    pub used: Vec<TopKey>,
    pub largest: Vec<TopKey>,
}

impl TopKey {
    fn read(reply: &[u8]) -> Option<Self> {
        let mut words = frames::text(reply)?.splitn(4, |byte| *byte == b' ');
        let mut number = || std::str::from_utf8(words.next()?).ok()?.parse::<u64>().ok();
        let (commands, bytes, database) = (number()?, number()?, number()?);
        let database = u8::try_from(database).ok()?;
        Some(Self { name: words.next()?.to_vec(), database, commands, bytes })
    }
}

fn read(reply: &[u8]) -> impl Iterator<Item = TopKey> {
    frames::elements(reply).unwrap_or_default().into_iter().filter_map(TopKey::read)
}

impl Server {
    /// Counts the commands of an app for so long, and looks at all of its keys meanwhile.
    ///
    /// # Errors
    /// Why there is no reply.
    pub async fn top(&self, app: &str, most: usize, lasts: Duration) -> Result<Top, String> {
        self.ask_for(app, &[b"KEYS.COUNT", b"begin".as_slice()]).await?;
        let until = Instant::now() + lasts;
        let largest = self.largest(app, most).await;
        sleep_until(until).await;
        let told = self.ask_for(app, &[b"KEYS.COUNT", b"end".as_slice()]).await?;
        // Each node begins with the number of all of its commands.
        let (all, mut used): (Vec<_>, Vec<_>) = read(&told).partition(|key| key.name.is_empty());
        let commands = all.iter().map(|node| node.commands).sum();
        used.sort_by_key(|key| Reverse(key.commands));
        used.truncate(most);
        Ok(Top { commands, used, largest: largest? })
    }

    async fn largest(&self, app: &str, most: usize) -> Result<Vec<TopKey>, String> {
        let (mut largest, mut cursor) = (Vec::new(), b"0".to_vec());
        loop {
            let told = self.ask_for(app, &[b"KEYS.LARGEST".as_slice(), &cursor]).await?;
            let parts = frames::elements(&told).unwrap_or_default();
            let [next, keys] = parts[..] else { return Err("cannot parse a reply".to_owned()) };
            largest.extend(read(keys));
            largest.sort_by_key(|key: &TopKey| Reverse(key.bytes));
            largest.truncate(most);
            cursor = frames::text(next).unwrap_or(b"0").to_vec();
            if cursor == b"0" {
                return Ok(largest);
            }
        }
    }
}
