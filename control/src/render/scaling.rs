//! Why there are as many processes as there are.

use rung_api::Scaling;

use super::table::Table;
use super::text::{clean, wrap};

/// The numbers of all groups, then for each what is seen and why that is the number.
pub fn page(groups: &[Scaling], show: impl FnOnce(&Table) -> String) -> String {
    let mut table = Table::new(&["PROCESSES", "WANT", "SERVE", "BOUNDS", "MAY WAIT"]);
    for group in groups {
        let bounds = match (group.min, group.max) {
            (min, max) if min == max => "-".to_owned(),
            (min, max) => format!("{min}..{max}"),
        };
        let wait = group.target_wait_ms.map_or("-".to_owned(), seconds);
        table.row(vec![
            group.name().into(),
            group.want.to_string().into(),
            group.serving.to_string().into(),
            bounds.into(),
            wait.into(),
        ]);
    }
    let mut out = show(&table);
    for group in groups {
        let prose = format!("{}: {} {}", group.name(), group.sees, group.why);
        out.push('\n');
        out.push_str(&wrap(&clean(&prose), 80));
    }
    out
}

/// A time as `ctl scale --target-wait` takes it.
fn seconds(ms: u64) -> String {
    match ms % 1_000 {
        0 => format!("{}s", ms / 1_000),
        _ => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_come_first_and_then_the_reasons() {
        let resize = Scaling {
            app: "photos".to_owned(),
            process: Some("resize".to_owned()),
            min: 0,
            max: 50,
            target_wait_ms: Some(2_000),
            want: 8,
            serving: 4,
            warning: None,
            awaits_sample: false,
            sees: "900 jobs wait, the oldest for 1.2 s, and 4 are in hand.".to_owned(),
            why: "96 workers would begin all that waits within 2 s; 8 is as far as one step \
                  goes."
                .to_owned(),
        };
        let web = Scaling {
            process: None,
            min: 2,
            max: 2,
            target_wait_ms: None,
            want: 2,
            serving: 2,
            sees: String::new(),
            why: "The number is fixed.".to_owned(),
            ..resize.clone()
        };
        assert_eq!(
            page(&[resize, web], |table| table.render(None, false)),
            "\
PROCESSES      WANT  SERVE  BOUNDS  MAY WAIT
photos/resize  8     4      0..50   2s
photos/web     2     2      -       -

photos/resize: 900 jobs wait, the oldest for 1.2 s, and 4 are in hand. 96
workers would begin all that waits within 2 s; 8 is as far as one step goes.

photos/web: The number is fixed.
"
        );
    }
}
