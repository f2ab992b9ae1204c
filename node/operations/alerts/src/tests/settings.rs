//! Changes of receivers, rules and silences.

use rung_api::{AlertRule, MailEndpoint, MailLogin, MailTls, Threshold};
use rung_proto::Code;

use super::*;

fn add(endpoint: AlertEndpoint) -> Result<(), Failure> {
    World::new().change(AlertChange::AddReceiver { name: "new".into(), endpoint, replace: false })
}

#[test]
fn invalid_urls_are_refused_without_being_quoted() {
    let add = |url: &str| add(AlertEndpoint::Webhook { url: url.to_owned() });
    for url in ["http://[::1]:81", "https://u:s3cret@hooks.test/a?b=c", "http://hooks.test?a"] {
        assert_eq!(add(url), Ok(()), "{url}");
    }
    for url in
        ["", "s3cret.test/a", "ftp://h/s3cret", "http://h:99999/s3cret", "http://h/s3cret\na"]
    {
        let failure = add(url).unwrap_err();
        assert_eq!(failure.code, Code::Usage, "{url}");
        assert!(!format!("{failure:?}").contains("s3cret"));
    }
}

#[test]
fn mail_settings_cannot_inject_commands_or_expose_the_password() {
    let add = |edit: fn(&mut MailEndpoint)| {
        let mut mail = MailEndpoint {
            host: "mail.test".to_owned(),
            port: 587,
            tls: MailTls::Starttls,
            from: "rung@shop.test".to_owned(),
            to: vec!["on.call+rung@shop.test".to_owned()],
            login: Some(MailLogin { user: "u".to_owned(), password: "pä ss".to_owned() }),
        };
        edit(&mut mail);
        add(AlertEndpoint::Mail(Box::new(mail))).is_ok()
    };
    assert!(add(|_| {}));
    assert!(!add(|mail| mail.tls = MailTls::None));
    assert!(!add(|mail| mail.to.clear()));
    assert!(!add(|mail| mail.to.push("a@b.test>\r\nRCPT TO:<c@d.test".to_owned())));
    assert!(!add(|mail| mail.from = "Rung <a@b.test>".to_owned()));
    assert!(!add(|mail| mail.login.as_mut().unwrap().password.push('\0')));
}

#[test]
fn the_url_is_nowhere_in_the_state() {
    let world = World::new();
    assert_eq!(world.state().audit[0].action, "add the alert receiver chat");
    let everything = format!("{:?}", world.machine);
    assert!(!everything.contains("s3cret") && !everything.contains("hooks.test"));
}

#[test]
fn a_threshold_must_have_the_unit_of_its_rule() {
    let mut world = World::new();
    let mut set = |rule, reset, threshold| {
        let change = AlertChange::SetRule { rule, reset, enabled: None, threshold, for_ms: None };
        world.change(change).map(|()| world.state().alerting.rules.len()).ok()
    };
    assert_eq!(set(AlertRule::ErrorRate, false, Some(Threshold::Ms(5000))), None);
    assert_eq!(set(AlertRule::ErrorRate, false, Some(Threshold::Percent(0))), None);
    assert_eq!(set(AlertRule::NodeDown, false, Some(Threshold::Ms(5000))), None);
    assert_eq!(set(AlertRule::ErrorRate, false, Some(Threshold::Percent(10))), Some(1));
    assert_eq!(set(AlertRule::ErrorRate, true, None), Some(0));
}
