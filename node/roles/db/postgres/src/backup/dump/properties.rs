//! What a dump records about its database: the sort order and the default settings.

use crate::server::sql::quoted;

/// The sort order of the app's database, in the form of [`rung_api::Locale::name_in`].
pub const OWN_ORDER: &str = "SELECT coalesce(to_jsonb(d) ->> 'daticulocale', \
    to_jsonb(d) ->> 'datlocale', datcollate) FROM pg_database d WHERE datname = 'postgres'";

/// A note on the difference between two locales, unless they sort alike.
pub fn order_note(dumped: &str, own: &str) -> Option<String> {
    let tag = |locale: &str| match locale.split(['.', '@']).next().unwrap_or_default() {
        "POSIX" | "PG_UNICODE_FAST" => "C".to_owned(),
        language => language.replace('_', "-"),
    };
    let wanted = tag(dumped);
    if wanted != tag(own) {
        Some(format!(
            "the sort order {dumped}: this database sorts by {own}, so ORDER BY can differ; \
             to retain it, import into a database created with `--locale {wanted}`"
        ))
    } else {
        (wanted != "C" && dumped != own).then(|| {
            format!("the sort order {dumped}: ICU's {own} can order punctuation differently")
        })
    }
}

/// The name of each default setting, and the statement that gives it to `database` if it is safe.
/// A source is often made read-only for its last dump.
pub fn settings<'a>(script: &'a [String], database: &str) -> Vec<(&'a str, Option<String>)> {
    let setting = |line: &'a String| {
        let is_own = line.starts_with("ALTER DATABASE ");
        let (_, assignment) = line.strip_prefix("ALTER ")?.split_once(" SET ")?;
        let name = assignment.split(' ').next()?;
        let is_one_line = line.ends_with(';') && assignment.matches('\'').count() % 2 == 0;
        let is_safe = is_own && is_one_line && name != "default_transaction_read_only";
        let alter = || format!("ALTER DATABASE {} SET {assignment}", quoted(database, '"'));
        Some((name, is_safe.then(alter)))
    };
    script.iter().filter_map(setting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_different_sort_order_is_reported_and_settings_are_renamed() {
        let script = [
            "CREATE DATABASE old WITH LOCALE_PROVIDER = libc LOCALE = 'en_US.UTF-8';",
            "ALTER DATABASE old SET search_path TO 'a', 'b';",
            "ALTER DATABASE old SET default_transaction_read_only TO 'on';",
            "ALTER DATABASE old SET \"a.b\" TO 'first line;",
            "ALTER ROLE admin IN DATABASE old SET jit TO 'off';",
        ]
        .map(str::to_owned);
        let dumped = rung_api::Locale::name_in(&script[0]).unwrap();
        assert!(order_note(dumped, "C").unwrap().contains("--locale en-US"));
        assert_eq!([order_note("C.UTF-8", "C"), order_note("de", "de")], [None, None]);
        let statements = Vec::from_iter(settings(&script, "new").into_iter().map(|it| it.1));
        let renamed = "ALTER DATABASE \"new\" SET search_path TO 'a', 'b';".to_owned();
        assert_eq!(statements, [Some(renamed), None, None, None]);
    }
}
