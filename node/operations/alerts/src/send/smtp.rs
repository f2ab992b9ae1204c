//! Submits one message by SMTP.
//!
//! It uses lettre's connection instead of its transport, which does not report refused recipients.

use std::error::Error as _;
use std::fmt::Display;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lettre::Message;
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::Mechanism;
use lettre::transport::smtp::client::{AsyncSmtpConnection, Certificate, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::response::Response;
use rung_api::{MailEndpoint, MailLogin, MailTls};
use rung_outbound::Environment;
use tokio::net::UdpSocket;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{SEND_TIMEOUT, SendError};
use crate::text::one_line;

const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn submit(
    mail: &MailEndpoint,
    message: &Message,
    environment: &Environment,
) -> Result<(), SendError> {
    let server = (mail.host.as_str(), mail.port);
    let hello = address_literal(server).await.unwrap_or_default();
    let tls = || tls_parameters(mail.host.clone(), environment.clone());
    let implicit = if mail.tls == MailTls::Implicit { Some(tls().await?) } else { None };
    let connecting =
        AsyncSmtpConnection::connect_tokio1(server, Some(SEND_TIMEOUT), &hello, implicit, None);
    let mut connection = connecting.await.map_err(|it| explain(mail, "the connection", &it))?;
    if mail.tls == MailTls::Starttls {
        if !connection.can_starttls() {
            return Err(SendError::Unsupported("STARTTLS"));
        }
        let started = connection.starttls(tls().await?, &hello).await;
        started.map_err(|error| explain(mail, "STARTTLS", &error))?;
    }
    let mut session = Session { connection, mail };
    let outcome = session.transact(message).await;
    let _ = timeout(QUIT_TIMEOUT, session.connection.abort()).await;
    outcome
}

/// The greeting of a client without a domain name is its address. Connecting a UDP socket finds
/// that address, and sends nothing.
async fn address_literal(server: (&str, u16)) -> Option<ClientId> {
    for any in ["0.0.0.0:0", "[::]:0"] {
        let socket = UdpSocket::bind(any).await.ok()?;
        if socket.connect(server).await.is_ok() {
            return Some(match socket.local_addr().ok()?.ip() {
                IpAddr::V4(address) => ClientId::Ipv4(address),
                IpAddr::V6(address) => ClientId::Ipv6(address),
            });
        }
    }
    None
}

/// Trusts the same CAs as webhooks: the built-in ones, and those of the system.
async fn tls_parameters(
    host: String,
    environment: Environment,
) -> Result<TlsParameters, SendError> {
    let system = spawn_blocking(move || rung_outbound::system_certificates(&environment)).await;
    let system = system.map_err(io::Error::other)?.into_iter();
    let roots = system.filter_map(|der| Certificate::from_der(der.to_vec()).ok());
    let builder = roots.fold(TlsParameters::builder(host), |it, ca| it.add_root_certificate(ca));
    builder.build().map_err(|error| SendError::tls(&error))
}

struct Session<'a> {
    connection: AsyncSmtpConnection,
    mail: &'a MailEndpoint,
}

impl Session<'_> {
    async fn transact(&mut self, message: &Message) -> Result<(), SendError> {
        if let Some(login) = self.mail.login.as_ref().filter(|_| self.connection.is_encrypted()) {
            self.log_in(login).await.map_err(|error| match error {
                SendError::Refused { code, text, .. } => SendError::Login { code, text },
                other => other,
            })?;
        }
        let (envelope, mut refusals) = (message.envelope(), Vec::new());
        self.command("the sender", Mail::new(envelope.from().cloned(), Vec::new()), 2).await?;
        for address in envelope.to() {
            match self.command("a recipient", Rcpt::new(address.clone(), Vec::new()), 2).await {
                // One mailbox that no longer exists must not keep alerts from the others.
                Err(SendError::Refused { code: code @ 500.., text, .. }) => {
                    refusals.push(format!("{address} ({code} {text})"));
                }
                result => result?,
            }
        }
        let accepted = envelope.to().len() - refusals.len();
        if accepted > 0 {
            self.command("DATA", Data, 3).await?;
            let reply = self.connection.message(&message.formatted()).await;
            self.expect("the message", reply, 2)?;
        }
        match refusals.is_empty() {
            true => Ok(()),
            false => Err(SendError::Recipients { refused: refusals.join(", "), accepted }),
        }
    }

    /// lettre's `auth` would miss servers that offer only `AUTH=LOGIN`, or word its prompts differently.
    async fn log_in(&mut self, login: &MailLogin) -> Result<(), SendError> {
        let [plain, password, user, ..] = secrets(login);
        if self.connection.server_info().supports_auth_mechanism(Mechanism::Plain) {
            return self.command("AUTH", format!("AUTH PLAIN {plain}\r\n"), 2).await;
        }
        for (line, class) in [("AUTH LOGIN", 3), (&user, 3), (&password, 2)] {
            self.command("AUTH", format!("{line}\r\n"), class).await?;
        }
        Ok(())
    }

    async fn command(
        &mut self,
        step: &'static str,
        command: impl Display,
        class: u16,
    ) -> Result<(), SendError> {
        let reply = self.connection.command(command).await;
        self.expect(step, reply, class)
    }

    /// The reply's code must begin with the digit `class`.
    fn expect(
        &self,
        step: &'static str,
        reply: Result<Response, Error>,
        class: u16,
    ) -> Result<(), SendError> {
        match u16::from(reply.map_err(|error| explain(self.mail, step, &error))?.code()) {
            code if code / 100 == class => Ok(()),
            code => Err(SendError::Refused { step, code, text: "is unexpected here".to_owned() }),
        }
    }
}

fn explain(mail: &MailEndpoint, step: &'static str, error: &Error) -> SendError {
    let cause = std::iter::successors(error.source(), |&it| it.source()).last();
    let text = cause.map(ToString::to_string).unwrap_or_default();
    let secrets = mail.login.iter().flat_map(secrets);
    let redacted = one_line(&secrets.fold(text.clone(), |text, it| text.replace(&it, "***")));
    let kind = cause.and_then(|it| it.downcast_ref()).map(io::Error::kind);
    match error.status() {
        Some(code) => SendError::Refused { step, code: code.into(), text: redacted },
        None if error.is_response() => SendError::Reply(redacted),
        None if kind == Some(io::ErrorKind::InvalidData) => SendError::tls(&text),
        None => io::Error::other(text).into(),
    }
}

/// Every form in which a reply could quote the credentials.
fn secrets(MailLogin { user, password }: &MailLogin) -> [String; 5] {
    let plain = STANDARD.encode(format!("\0{user}\0{password}"));
    [plain, STANDARD.encode(password), STANDARD.encode(user), password.clone(), user.clone()]
}
