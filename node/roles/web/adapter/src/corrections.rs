//! Names the apps that may behave differently than when they were deployed.

use rung_api::{Finding, Severity};
use rung_control_plane::State;
use rung_host::finding;

/// Before this cluster format, containers received requests from loopback.
const GATEWAY_FORMAT: u32 = 19;

pub fn findings(state: &State) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, app) in state.apps.iter() {
        let release = app.current.and_then(|number| app.releases.get(&number));
        let Some(release) = release else { continue };
        let mut warn = |change: &str, next: &str| {
            let message = format!("{name} was deployed by an earlier version of Rung; {change}");
            let next = format!("{next}; its next release clears this warning");
            findings
                .push(finding(Severity::Warning, "changed-behavior", message, &next).of_app(name));
        };
        let is_web_container = release.manifest.container().is_some() && release.manifest.has_web();
        if is_web_container && release.format < Some(GATEWAY_FORMAT) {
            let change = "requests now come from its container's gateway instead of 127.0.0.1";
            let next = "if its own configuration lists trusted proxies, add those in \
                        $FORWARDED_ALLOW_IPS, which Gunicorn and Uvicorn read by default";
            warn(change, next);
        }
        if release.format.is_some() {
            continue;
        }
        if release.manifest.web.document_root.is_some() {
            let change = "its .htaccess files now apply as in Apache, including address lists \
                          and rewrite rules, and database files are not served";
            warn(change, "check its pages and downloads");
        }
        for (job, _) in release.manifest.cron.iter().filter(|it| has_changed(&it.1.schedule)) {
            let change = format!(
                "since version 0.4, its cron job {job} runs only on days that match both day fields"
            );
            warn(&change, "to match either field, write a range, such as 1-31/2 for */2");
        }
    }
    findings
}

fn has_changed(schedule: &str) -> bool {
    let days = || schedule.split_whitespace().skip(2).step_by(2);
    days().any(|field| field.starts_with('*')) && days().all(|field| !matches!(field, "*" | "?"))
}

#[test]
fn only_a_step_beside_another_day_field_has_changed() {
    assert!(["0 3 */15 * 1", "0 0 1-7 * */7"].into_iter().all(has_changed));
    assert!(!["*/5 * */2 * *", "0 0 1-31/2 * 1", "@daily"].into_iter().any(has_changed));
}
