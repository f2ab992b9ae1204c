//! `ctl logs`.

use rung_api::{GapReason, LogGap, LogLine, LogSearch};
use rung_proto::Role;

use crate::run::World;

#[tokio::test]
async fn logs_are_requested_by_app_or_role_and_keep_their_bytes_in_a_pipe() {
    let world = World::new().await;
    let ran = world.ctl(&["logs", "photos", "-n", "5", "--node", "n1"]).await;
    assert_eq!((ran.code, ran.err.as_str()), (0, ""));
    assert!(ran.out.starts_with("09-21 14:13:20  n1/photos#11  line 1 \u{1b}[31mred"));
    let ran = world.ctl(&["logs", "lb", "-o", "json"]).await;
    let first: LogLine = serde_json::from_str(ran.out.lines().next().unwrap()).unwrap();
    assert_eq!(ran.out.lines().next().unwrap(), serde_json::to_string(&first).unwrap());
    let (app, node) = (Some("photos".to_owned()), Some("n1".to_owned()));
    let expected = [
        LogSearch { app, node, lines: 5, ..LogSearch::default() },
        LogSearch { role: Some(Role::Lb), lines: 50, ..LogSearch::default() },
    ];
    assert_eq!(world.fake.state().log_searches, expected);
}

#[tokio::test]
async fn filters_reach_the_node_and_gaps_go_to_standard_error() {
    let world = World::new().await;
    let (reason, message) = (GapReason::Rotated, "n2 has rotated".to_owned());
    let gap = LogGap { reason, node: None, before_ms: Some(1000), message };
    world.fake.state().log_gaps.push(gap);
    let command = "logs photos --requests --status 404,5xx --grep -a+&b=% -i --show-query \
                   --since 1970-01-01T01:00:02+01:00 --until 10m -o json";
    let ran = world.ctl(&command.split(' ').collect::<Vec<_>>()).await;
    let warning = "warning: lines before 1970-01-01T00:00:01.000Z may be missing: n2 has rotated\n";
    assert_eq!((ran.code, ran.out.lines().count(), ran.err.as_str()), (0, 2, warning));
    let search = world.fake.state().log_searches.remove(0);
    assert_eq!((search.since_ms, search.lines), (Some(2000), 10_000));
    assert_eq!(
        (search.grep.unwrap(), search.status.unwrap()),
        ("-a+&b=%".into(), "404,5xx".into())
    );
    assert!(
        search.requests && search.ignore_case && search.show_query && search.until_ms.is_some()
    );
    for wrong in ["--since 10", "--since 2026-01-01", "-f --until 1m", "--status 500", "-i"] {
        let arguments: Vec<_> = ["logs", "photos"].into_iter().chain(wrong.split(' ')).collect();
        assert_eq!(world.ctl(&arguments).await.code, 2, "{wrong}");
    }
}
