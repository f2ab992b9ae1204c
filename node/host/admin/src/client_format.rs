//! The newest format that a client understands, so that a response names nothing newer.

use std::fs::File;
use std::io::{self, Read};

use bytes::Bytes;
use http::HeaderMap;
use http::header::HOST;
use rung_api::{Alerts, Status, Top};
use rung_proto::Role;
use rung_proto::format::{FORMAT, FORMAT_HEADER, first_format};

/// The format of the last `ctl` that sent no header.
const LAST_WITHOUT_HEADER: u32 = 7;
/// Only `ctl` 0.1 has this text, as part of an error message.
const ROLES_OF_FIRST_CTL: &[u8] = b"roles are control, dns, lb, web, db";
/// How much of an executable is searched, and how much is read at once.
const MAX_SEARCHED_BYTES: u64 = 256 << 20;
const CHUNK_BYTES: u64 = 1 << 20;

/// What a request reveals about its client's version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientFormat {
    Known(u32),
    /// A `ctl` that sends no header, in this process if the kernel reports one.
    Unannounced(Option<i32>),
}

impl ClientFormat {
    pub fn of(headers: &HeaderMap, process: Option<i32>) -> Self {
        let announced = headers.get(FORMAT_HEADER).and_then(|it| it.to_str().ok()?.parse().ok());
        match announced {
            Some(format) => Self::Known(format),
            None if headers.get(HOST).is_some_and(|host| host == "node") => {
                Self::Unannounced(process)
            }
            // Scripts and browsers ignore what they do not know.
            None => Self::Known(FORMAT),
        }
    }

    /// Removes the roles that the client would fail to parse.
    pub async fn restrict_status(self, status: &mut Status) {
        let format = self.resolve().await;
        let is_known = |role: &Role| role.format() <= format;
        status.cluster.roles.retain(|role, _| is_known(role));
        for node in &mut status.nodes {
            node.roles.retain(is_known);
            node.pinned.retain(is_known);
        }
    }

    /// Shows the actors of such roles without their role.
    pub async fn restrict_top(self, top: &mut Top) {
        let format = self.resolve().await;
        for actor in top.nodes.iter_mut().flat_map(|node| &mut node.actors) {
            actor.role = actor.role.filter(|role| role.format() <= format);
        }
    }

    /// Removes the alert rules that the client would fail to parse.
    pub async fn restrict_alerts(self, json: Bytes) -> Bytes {
        let Ok(mut alerts) = serde_json::from_slice::<Alerts>(&json) else { return json };
        alerts.limit_to(self.resolve().await);
        serde_json::to_vec(&alerts).map_or(json, Bytes::from)
    }

    /// The releases of `ctl` up to format 7 send identical requests. The first fails on the roles
    /// that the later ones must be shown, and only the executable tells them apart.
    async fn resolve(self) -> u32 {
        let process = match self {
            Self::Known(format) => return format,
            Self::Unannounced(None) => return LAST_WITHOUT_HEADER,
            Self::Unannounced(Some(process)) => process,
        };
        let search =
            move || contains(File::open(format!("/proc/{process}/exe"))?, ROLES_OF_FIRST_CTL);
        match tokio::task::spawn_blocking(search).await {
            Ok(Ok(true)) => first_format(),
            _ => LAST_WITHOUT_HEADER,
        }
    }
}

fn contains(source: impl Read, text: &[u8]) -> io::Result<bool> {
    let (mut source, mut window) = (source.take(MAX_SEARCHED_BYTES), Vec::new());
    while source.by_ref().take(CHUNK_BYTES).read_to_end(&mut window)? > 0 {
        if memchr::memmem::find(&window, text).is_some() {
            return Ok(true);
        }
        window.drain(..window.len().saturating_sub(text.len()));
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_header_decides_before_the_executable() {
        let format = |pairs: &[(&'static str, &'static str)], process| {
            let pairs =
                pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            ClientFormat::of(&pairs.collect(), process).resolve()
        };
        // This executable has the text, in the constant above.
        let this = i32::try_from(std::process::id()).ok();
        assert_eq!(format(&[("host", "node"), (FORMAT_HEADER, "4")], this).await, 4);
        assert_eq!(format(&[("host", "localhost")], this).await, FORMAT);
        assert_eq!(format(&[("host", "node")], this).await, 1);
        assert_eq!(format(&[("host", "node")], None).await, 7);
        assert_eq!(format(&[("host", "node")], Some(0)).await, 7);
    }

    #[test]
    fn a_text_is_found_across_chunks() {
        let bytes = [&vec![0; CHUNK_BYTES as usize - 2][..], b"text"].concat();
        assert!(contains(&bytes[..], b"text").unwrap());
        assert!(!contains(&bytes[..], b"other").unwrap());
    }
}
