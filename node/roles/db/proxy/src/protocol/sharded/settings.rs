//! The names of the settings that a session may have changed. Their values stay on the server.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;

use crate::protocol::catalog::Catalog;
use crate::protocol::classifier::is_plain_setting;

/// Stands for a name that is computed.
pub(super) const UNKNOWN: &str = "*";
const MAX_NAMES: usize = 100;
/// The built-in settings that affect a statement on a shard, besides `enable_*`.
const BUILT_IN: &str = "timezone datestyle intervalstyle timezone_abbreviations search_path \
    extra_float_digits bytea_output xmlbinary xmloption array_nulls lc_monetary lc_numeric lc_time \
    default_text_search_config gin_fuzzy_search_limit quote_all_identifiers row_security \
    lock_timeout work_mem maintenance_work_mem jit random_page_cost max_parallel_workers_per_gather";
/// Prefixes of settings that are for the coordinator, or that need the superuser.
const EXCLUDED: &str = "citus|rung|pg_stat_statements|auto_explain|plpgsql";
/// A query for the custom settings that policies, views and functions read.
const READ_BY_SCHEMA: &str = "SELECT DISTINCT lower(hit[1]) FROM (\
    SELECT concat(qual, with_check) FROM pg_policies \
    UNION SELECT definition FROM pg_views WHERE viewowner = session_user \
    UNION SELECT coalesce(pg_get_function_sqlbody(oid), prosrc) FROM pg_proc \
    WHERE oid >= 16384 AND pg_get_userbyid(proowner) = session_user) sources (source), \
    regexp_matches(source, $re$current_setting\\s*\\(\\s*'([^'.]+\\.[^']+)'$re$, 'gi') hit";
/// `SET` would take the value of `search_path` as the name of one schema.
const SCHEMAS: &str = r#"SELECT string_agg(quote_literal(coalesce(replace(hit[1], '""', '"'),
    lower(hit[2]))), ',') FROM regexp_matches(val, $re$"((?:[^"]|"")*)"|([^,\s]+)$re$, 'g') hit"#;

/// How long a setting may differ from the shards' value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Transaction,
    /// Until the `RESET ALL` of this transaction commits.
    Resetting,
    Session,
    Connection,
}

#[derive(Default)]
pub(super) struct Settings {
    names: BTreeMap<String, Scope>,
    /// The shards have the current values in this transaction.
    pub are_sent: bool,
    /// No code that the catalog may lack has run since the values were compared.
    pub are_compared: bool,
}

impl Settings {
    pub fn add(&mut self, name: &[u8], mut scope: Scope) {
        let lower = String::from_utf8_lossy(name).to_ascii_lowercase();
        let name = match &*lower {
            _ if !is_plain_setting(name) => UNKNOWN,
            "time" => "timezone",
            "schema" => "search_path",
            "xml" => "xmloption",
            name => name,
        };
        match name.split_once('.') {
            Some((prefix, _)) if EXCLUDED.split('|').any(|it| it == prefix) => return,
            // After the transaction, it is empty instead of undefined.
            Some(_) => scope = scope.max(Scope::Session),
            None if name == UNKNOWN || name.starts_with("enable_") => {}
            None if BUILT_IN.split(' ').any(|it| it == name) => {}
            None => {
                self.are_sent &= name != "all";
                return;
            }
        }
        let fits = self.names.len() < MAX_NAMES || self.names.contains_key(name);
        let known = self.names.entry(if fits { name } else { UNKNOWN }.into()).or_insert(scope);
        (*known, self.are_sent) = (scope.max(*known), false);
    }

    pub fn change_scope(&mut self, from: Scope, to: Scope) {
        self.names.values_mut().filter(|it| **it == from).for_each(|it| *it = to);
    }

    pub fn end_transaction(&mut self) {
        self.names.retain(|_, scope| *scope >= Scope::Session);
        self.are_sent = false;
    }

    pub fn has_custom(&self) -> bool {
        self.names.iter().any(|(name, scope)| *scope >= Scope::Session && name.contains(['.', '*']))
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// The statement that sends the values to the shards, unless they have them. It enables Citus's
    /// propagation only briefly, because that forwards the whole query that contains a `SET`.
    ///
    /// A policy must not miss a change by a function that is newer than the catalog. With policies,
    /// the server therefore also compares the custom settings that the schema reads with those sent.
    pub fn propagation(&mut self, catalog: &Catalog) -> Option<String> {
        let is_due = !replace(&mut self.are_sent, true) && !self.is_empty();
        let compares = !replace(&mut self.are_compared, true) && catalog.has_policies;
        if !is_due && !compares {
            return None;
        }
        let read = catalog.settings.iter().filter(|_| catalog.has_policies);
        let read = BTreeSet::from_iter(read.filter_map(|name| {
            let name = str::from_utf8(name).ok()?;
            let (prefix, _) = name.split_once('.')?;
            EXCLUDED.split('|').all(|it| it != prefix).then_some(name)
        }));
        let values =
            String::from_iter(read.iter().map(|it| format!(", current_setting('{it}', true)")));
        let all = &read | &self.names.keys().map(String::as_str).collect();
        let list = Vec::from_iter(all).join(",");
        let mut names = format!("'{{{list}}}'::text[]");
        if self.names.contains_key(UNKNOWN) {
            names += &format!(
                " || string_to_array('{BUILT_IN}', ' ') \
                 || ARRAY({READ_BY_SCHEMA} WHERE hit[1] !~* '^({EXCLUDED})[.]')"
            );
        }
        Some(format!(
            "DO $rung_settings$ DECLARE setting text; val text; list text; \
             flag text := 'citus.propagate_set_commands'; saved text := current_setting(flag, true); \
             latest text := ARRAY[''{values}]; BEGIN \
             IF NOT {is_due} AND latest = current_setting('rung.sent', true) THEN RETURN; END IF; \
             val := set_config('rung.sent', latest, true); \
             val := set_config(flag, 'local', true); FOREACH setting IN ARRAY {names} LOOP \
             val := current_setting(setting, true); CONTINUE WHEN val IS NULL; list := NULL; \
             IF setting = 'search_path' THEN list := ({SCHEMAS}); END IF; \
             EXECUTE format('SET LOCAL %I TO %s', setting, coalesce(list, quote_literal(val))); \
             val := set_config(setting, val, true); END LOOP; \
             val := set_config(flag, saved, true); END $rung_settings$;"
        ))
    }
}
