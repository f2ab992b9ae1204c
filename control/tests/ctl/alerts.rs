//! `ctl alert`.

use rung_api::{AlertChange, AlertEndpoint, AlertRule, Change, MailTls, Threshold};

use crate::run::World;

async fn requested(world: &World, line: &str) -> AlertChange {
    let ran = world.ctl(&line.split(' ').collect::<Vec<_>>()).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    let request = world.fake.state().changes.pop().unwrap();
    let Change::Alert { change } = request.change else { panic!("{request:?}") };
    change
}

#[tokio::test]
async fn the_port_implies_the_kind_of_tls_and_the_password_comes_from_a_file() {
    let world = World::new().await;
    let file = world.data().join("password");
    std::fs::write(&file, "\u{feff}s3cret \r\n").unwrap();
    for (server, expected) in [
        ("mail.test", ("mail.test", 587, MailTls::Starttls)),
        ("[::1]:465", ("::1", 465, MailTls::Implicit)),
        ("mail.test --tls implicit", ("mail.test", 465, MailTls::Implicit)),
    ] {
        let line = format!(
            "alert add ops --smtp {server} --from a@b.test --to c@b.test,d@b.test --user u \
             --password-file {}",
            file.display()
        );
        let change = requested(&world, &line).await;
        let AlertChange::AddReceiver { endpoint: AlertEndpoint::Mail(mail), .. } = change else {
            panic!("{change:?}")
        };
        assert_eq!((mail.host.as_str(), mail.port, mail.tls), expected);
        assert_eq!(mail.to.len(), 2);
        assert_eq!(mail.login.unwrap().password, "s3cret ");
    }
}

#[tokio::test]
async fn a_rule_changes_only_in_what_is_given() {
    let world = World::new().await;
    let expected = AlertChange::SetRule {
        rule: AlertRule::ErrorRate,
        reset: false,
        enabled: None,
        threshold: Some(Threshold::Percent(10)),
        for_ms: None,
    };
    assert_eq!(requested(&world, "alert rule error-rate --threshold 10%").await, expected);
}

#[tokio::test]
async fn incomplete_or_contradictory_arguments_are_refused() {
    let world = World::new().await;
    for line in [
        "alert add chat",
        "alert add pager --webhook http://h.test --type pagerduty",
        "alert add chat --webhook http://h.test --routing-key-file key",
        "alert add chat --webhook http://h.test --to a@b.test",
        "alert add ops --smtp mail.test --to a@b.test",
        "alert add ops --smtp mail.test:x --from a@b.test --to a@b.test",
        "alert rule error-rate",
        "alert rule error-rate --threshold 10",
        "alert silence",
    ] {
        let ran = world.ctl(&line.split(' ').collect::<Vec<_>>()).await;
        assert_eq!(ran.code, 2, "{line}: {ran:?}");
    }
    assert!(world.fake.state().changes.is_empty());
}

#[tokio::test]
async fn a_silence_of_an_unknown_subject_succeeds_with_a_warning() {
    let world = World::new().await;
    let known = ["n2", "photos", "cluster", "east/west", "n1/lb-connections"];
    for subject in known.into_iter().chain(["n22", "east", "east/wset", "fotos/web"]) {
        let ran = world.ctl(&["alert", "silence", "--subject", subject, "--for", "1h"]).await;
        let expected = (0, !known.contains(&subject));
        assert_eq!((ran.code, ran.err.contains("warning:")), expected, "{subject}: {ran:?}");
    }
}
