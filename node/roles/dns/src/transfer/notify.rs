//! NOTIFY (RFC 1996): prompts a secondary to check a zone's serial.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::tsig::{Key, Signer, TransferKey};
use crate::cookie::unix_seconds;
use crate::name::{self, NameError};
use crate::question::{AA, CLASS_IN, HEADER, QR, SOA};

/// The opcode, at its position in the third byte of the header.
const NOTIFY: u8 = 4 << 3;
const TIMEOUT: Duration = Duration::from_secs(2);

/// A signed NOTIFY for one zone and one secondary.
#[derive(Clone, Copy, Debug)]
pub struct Notification<'a> {
    /// The local address. Secondaries accept a NOTIFY only from the addresses of their primaries.
    pub from: IpAddr,
    pub to: SocketAddr,
    pub apex: &'a str,
    pub key: &'a TransferKey,
}

/// Why a secondary has not accepted a NOTIFY.
#[derive(Debug, thiserror::Error)]
pub enum NotifyError {
    #[error("it did not respond within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("it responded with the error code {0}")]
    Rejected(u8),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Name(#[from] NameError),
}

impl Notification<'_> {
    /// Sends one datagram, and waits for the response. The response is not authenticated: a forged
    /// one can only stop the retries.
    ///
    /// # Errors
    /// When the secondary is unreachable or rejects it.
    pub async fn send(&self) -> Result<(), NotifyError> {
        let id: u16 = rand::random();
        let mut message = id.to_be_bytes().to_vec();
        message.extend([NOTIFY | AA, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
        message.extend(name::from_text(self.apex)?);
        message.extend([SOA.to_be_bytes(), CLASS_IN.to_be_bytes()].concat());
        let key = Key::new(self.key.clone())?;
        Signer::for_request(&key, id, unix_seconds().into()).sign(&mut message);

        let socket = UdpSocket::bind((self.from, 0)).await?;
        socket.connect(self.to).await?;
        socket.send(&message).await?;
        match timeout(TIMEOUT, response_code(&socket, id)).await {
            Ok(Ok(0)) => Ok(()),
            Ok(Ok(code)) => Err(NotifyError::Rejected(code)),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(NotifyError::Timeout),
        }
    }
}

async fn response_code(socket: &UdpSocket, id: u16) -> io::Result<u8> {
    let mut header = [0; HEADER];
    loop {
        let length = socket.recv(&mut header).await?;
        if length == HEADER && header[..2] == id.to_be_bytes() && header[2] & 0xF8 == QR | NOTIFY {
            return Ok(header[3] & 15);
        }
    }
}
