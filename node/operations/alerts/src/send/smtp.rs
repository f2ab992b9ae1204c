//! Submits one message by SMTP.
//!
//! lettre's transport is not used, because it has its own TLS configuration and would not trust
//! the same CAs as the node's other outbound connections.

use std::io;
use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rung_api::{MailEndpoint, MailLogin, MailTls};
use rung_outbound::Environment;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::reply::Reply;
use super::{SEND_TIMEOUT, SendError, connector};
use crate::text::one_line;

pub(super) async fn submit(
    mail: &MailEndpoint,
    message: &[u8],
    environment: &Environment,
) -> Result<(), SendError> {
    let connecting = timeout(SEND_TIMEOUT, TcpStream::connect((mail.host.as_str(), mail.port)));
    let stream = connecting.await.map_err(|_| SendError::Timeout(SEND_TIMEOUT))??;
    // An address literal is the valid greeting of a client without a domain name.
    let hello = match stream.local_addr()?.ip() {
        IpAddr::V4(address) => format!("EHLO [{address}]"),
        IpAddr::V6(address) => format!("EHLO [IPv6:{address}]"),
    };
    let mut plain = Session { stream, mail };
    if mail.tls != MailTls::Implicit {
        plain.expect("the connection", 2).await?;
    }
    match mail.tls {
        MailTls::None => return plain.transact(&hello, None, message).await,
        MailTls::Implicit => {}
        MailTls::Starttls => {
            if !plain.command("EHLO", &hello, 2).await?.offers("STARTTLS", None) {
                return Err(SendError::Unsupported("STARTTLS"));
            }
            plain.command("STARTTLS", "STARTTLS", 2).await?;
        }
    }
    let stream = connector(environment).await?.handshake(&mail.host, plain.stream).await?;
    let mut secure = Session { stream, mail };
    if mail.tls == MailTls::Implicit {
        secure.expect("the connection", 2).await?;
    }
    secure.transact(&hello, mail.login.as_ref(), message).await
}

struct Session<'a, S> {
    stream: S,
    mail: &'a MailEndpoint,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Session<'_, S> {
    async fn transact(
        &mut self,
        hello: &str,
        login: Option<&MailLogin>,
        message: &[u8],
    ) -> Result<(), SendError> {
        let extensions = self.command("EHLO", hello, 2).await?;
        if let Some(login) = login {
            self.log_in(login, &extensions).await.map_err(|error| match error {
                SendError::Refused { code, text, .. } => SendError::Login { code, text },
                other => other,
            })?;
        }
        let mail = self.mail;
        self.command("the sender", &format!("MAIL FROM:<{}>", mail.from), 2).await?;
        let outcome = match self.add_recipients().await {
            Err(error) if !error.is_partial() => return Err(error),
            outcome => outcome,
        };
        self.command("DATA", "DATA", 3).await?;
        self.write(&dot_stuffed(message)).await?;
        self.expect("the message", 2).await?;
        // The message has been accepted, whatever happens now.
        let _ = self.write(b"QUIT\r\n").await;
        let _ = self.stream.shutdown().await;
        outcome
    }

    /// One mailbox that no longer exists must not keep alerts from the other recipients.
    async fn add_recipients(&mut self) -> Result<(), SendError> {
        let (mail, mut refusals) = (self.mail, Vec::new());
        for address in &mail.to {
            match self.command("a recipient", &format!("RCPT TO:<{address}>"), 2).await {
                Ok(_) => {}
                Err(SendError::Refused { code: code @ 500.., text, .. }) => {
                    refusals.push(format!("{address} ({code} {text})"));
                }
                Err(error) => return Err(error),
            }
        }
        if refusals.is_empty() {
            return Ok(());
        }
        let accepted = mail.to.len() - refusals.len();
        Err(SendError::Recipients { refused: refusals.join(", "), accepted })
    }

    async fn log_in(&mut self, login: &MailLogin, extensions: &Reply) -> Result<(), SendError> {
        let MailLogin { user, password } = login;
        if extensions.offers("AUTH", Some("PLAIN")) {
            let credentials = STANDARD.encode(format!("\0{user}\0{password}"));
            self.command("AUTH", &format!("AUTH PLAIN {credentials}"), 2).await?;
        } else if extensions.offers("AUTH", Some("LOGIN")) {
            self.command("AUTH", "AUTH LOGIN", 3).await?;
            self.command("AUTH", &STANDARD.encode(user), 3).await?;
            self.command("AUTH", &STANDARD.encode(password), 2).await?;
        } else {
            return Err(SendError::Unsupported("AUTH PLAIN or AUTH LOGIN"));
        }
        Ok(())
    }

    async fn command(
        &mut self,
        step: &'static str,
        line: &str,
        class: u16,
    ) -> Result<Reply, SendError> {
        self.write(format!("{line}\r\n").as_bytes()).await?;
        self.expect(step, class).await
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Reads a reply whose code must begin with the digit `class`.
    async fn expect(&mut self, step: &'static str, class: u16) -> Result<Reply, SendError> {
        let mut buffer = Vec::with_capacity(1024);
        let reply = loop {
            if self.stream.read_buf(&mut buffer).await? == 0 {
                return Err(io::Error::other("the SMTP server closed it").into());
            }
            if let Some(reply) = Reply::parse(&buffer)? {
                break reply;
            }
        };
        if reply.code / 100 == class {
            return Ok(reply);
        }
        let secrets = self.mail.login.iter().flat_map(secrets);
        let text = secrets.fold(reply.lines.join(" "), |text, it| text.replace(it.as_str(), "***"));
        Err(SendError::Refused { step, code: reply.code, text: one_line(&text) })
    }
}

/// Every form in which a reply could quote the credentials.
fn secrets(MailLogin { user, password }: &MailLogin) -> [String; 5] {
    let plain = STANDARD.encode(format!("\0{user}\0{password}"));
    [plain, STANDARD.encode(password), STANDARD.encode(user), password.clone(), user.clone()]
}

/// The message with leading dots doubled, and the line that ends it (RFC 5321, 4.5.2).
fn dot_stuffed(message: &[u8]) -> Vec<u8> {
    let mut data = Vec::with_capacity(message.len() + 16);
    for line in message.split_inclusive(|byte| *byte == b'\n') {
        data.extend(line.first().filter(|first| **first == b'.'));
        data.extend_from_slice(line);
    }
    if !data.ends_with(b"\r\n") {
        data.extend_from_slice(b"\r\n");
    }
    data.extend_from_slice(b".\r\n");
    data
}
