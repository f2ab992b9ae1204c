//! Composes a notification as a mail message.

use lettre::Message;
use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use rung_api::MailEndpoint;

use super::SendError;
use crate::Notification;

pub(super) fn compose(
    mail: &MailEndpoint,
    notification: &Notification,
) -> Result<Message, SendError> {
    let mailbox = |name: Option<&str>, address: &str| {
        let address = address.parse().map_err(|_| SendError::Invalid("mail address"))?;
        Ok::<_, SendError>(Mailbox::new(name.map(str::to_owned), address))
    };
    let header = |name: &'static str, value: &str| {
        HeaderValue::new(HeaderName::new_from_ascii_str(name), value.to_owned())
    };
    let from = mailbox(Some("Rung"), &mail.from)?;
    let domain = from.email.domain().to_owned();
    let mut builder = Message::builder()
        .from(from)
        .subject(notification.title())
        .message_id(Some(format!("<{}@{domain}>", notification.id)))
        .header(ContentType::TEXT_PLAIN)
        .raw_header(header("MIME-Version", "1.0"))
        // RFC 3834: vacation responders must not reply.
        .raw_header(header("Auto-Submitted", "auto-generated"));
    if notification.resolved_at.is_some() {
        let firing = format!("<{}-firing@{domain}>", notification.alert_id);
        builder = builder.in_reply_to(firing.clone()).references(firing);
    }
    for address in &mail.to {
        builder = builder.to(mailbox(None, address)?);
    }
    builder.body(notification.body()).map_err(|_| SendError::Invalid("envelope"))
}
