//! What `ctl doctor` reports about apps that lose cache hits for lack of `[cdn]`.

use rung_api::{CdnNode, CdnOrder, CdnWanted, Finding, Severity};
use rung_control_plane::state::AppRecord;

use crate::{CdnRole, stored};

const REMEDY: &str = "add [cdn] if the app marks its guarded responses `private`; otherwise no \
                      change is needed";

pub async fn gather(role: &CdnRole) -> Vec<Finding> {
    let state = role.host.control.state();
    if state.apps.is_empty() {
        return Vec::new();
    }
    let nodes = stored::everywhere(role, CdnWanted { order: CdnOrder::Top, most: 0 }).await.nodes;
    state.apps.values().filter_map(|app| lost_hits(app, &nodes)).collect()
}

fn lost_hits(app: &AppRecord, nodes: &[CdnNode]) -> Option<Finding> {
    app.releases.get(&app.current?).filter(|it| it.manifest.cdn.is_none())?;
    // The further routes of a Compose project are named `APP/SERVICE:PORT`.
    let routes = nodes.iter().flat_map(|node| &node.declined);
    let own = routes.filter(|(route, _)| route.split('/').next() == Some(app.name.as_str()));
    let count = own.map(|(_, count)| *count).reduce(u64::saturating_add)?;
    let message = format!(
        "{} has no [cdn], so only its immutable assets are cached; {count} other responses were not",
        app.name
    );
    Some(rung_host::finding(Severity::Ok, "cdn", message, REMEDY).of_app(&app.name))
}

#[cfg(test)]
mod tests {
    use rung_control_plane::state::ReleaseRecord;
    use rung_proto::Digest;

    use super::*;

    #[test]
    fn only_an_app_without_the_cdn_gets_a_note() {
        let nodes = ["a", "a/api:80", "ab"].map(|route| CdnNode {
            declined: [(route.to_owned(), 2)].into(),
            ..CdnNode::default()
        });
        let finding = |name: &str, section: &str| {
            let text = format!("name = 'a'\ndomain = 'a.test'\nweb.command = 'x'\n{section}");
            let manifest = rung_bundle::parse_manifest(&text).unwrap();
            let release = ReleaseRecord::new(Digest([1; 32]), 1, manifest, 1);
            let (name, releases) = (name.into(), [(1, release)].into());
            lost_hits(
                &AppRecord { name, releases, current: Some(1), ..AppRecord::default() },
                &nodes,
            )
        };
        let note = finding("a", "").unwrap();
        assert!(note.severity == Severity::Ok && note.message.contains("; 4 other responses"));
        assert_eq!([finding("a", "[cdn]"), finding("b", "")], [None, None]);
    }
}
