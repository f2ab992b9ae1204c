//! The life of a request.

use rung_api::TraceStep;

use super::table::Table;
use super::text::milliseconds;

/// A row for each step, with the time since the first one began.
pub fn table(steps: &[TraceStep]) -> Table {
    let mut table = Table::new(&["AT", "TOOK", "ROLE", "NODE", "WHAT"]);
    let first = steps.iter().map(|step| step.at_us).min().unwrap_or(0);
    for step in steps {
        let took = match step.took_us {
            0 => "-".to_owned(),
            took => milliseconds(took),
        };
        table.row(vec![
            milliseconds(step.at_us - first).into(),
            took.into(),
            step.role.name().into(),
            step.node.as_str().into(),
            step.what.as_str().into(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use rung_proto::Role;

    use super::*;

    #[test]
    fn steps_are_shown_by_the_time_since_the_first() {
        let step = |at_us, took_us, role, what: &str| TraceStep {
            node: "n1".to_owned(),
            role,
            at_us,
            took_us,
            what: what.to_owned(),
        };
        let steps = [
            step(5_000, 310, Role::Dns, "photos.test resolves to 192.0.2.7"),
            step(5_400, 12_345, Role::Lb, "GET /: 200"),
            step(9_000, 0, Role::Queue, "received a job for thumbnails"),
        ];
        assert_eq!(
            table(&steps).render(None, false),
            "AT      TOOK     ROLE   NODE  WHAT\n\
             0.0 ms  0.3 ms   dns    n1    photos.test resolves to 192.0.2.7\n\
             0.4 ms  12.3 ms  lb     n1    GET /: 200\n\
             4.0 ms  -        queue  n1    received a job for thumbnails\n"
        );
    }
}
