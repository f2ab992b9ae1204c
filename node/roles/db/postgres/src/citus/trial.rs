//! Plans an app's recorded statements before and after a rehearsed change.
//!
//! Recorded statements have parameters in place of constants. Each is planned with equal sample
//! values and with distinct ones. If the results differ, the real values decide, so it is unknown.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rung_api::{RefusedStatement, ShardRehearsal};
use rung_proto::{Code, Failure};
use tokio_postgres::types::{Kind, Type};

use super::{Schema, Session, literal};
use crate::server::sql::quoted;
use crate::server::statistics::MAX_TEXT;

const RELATIONS: &str = "SELECT DISTINCT lower(relname) FROM pg_class \
    WHERE relkind IN ('r', 'p', 'v', 'm') AND pg_get_userbyid(relowner) = current_database()";

pub(super) struct Trial {
    /// Those that PostgreSQL can plan, with their numbers of calls.
    statements: Vec<(String, u64)>,
    unknown: u32,
    search_path: String,
}

impl Trial {
    /// Selects the statements on the app's tables, in a database without Citus.
    pub async fn prepare(
        session: &Session,
        schema: &Schema,
        calls: BTreeMap<String, u64>,
    ) -> Result<Self, Failure> {
        // The search path is not recorded. The first tenant represents all.
        let tenant = schema.tables.values().map(|it| &*it.schema).find(|it| *it != "public");
        let search_path = format!("{}, public", tenant.unwrap_or("public"));
        let mut trial = Self { statements: Vec::new(), unknown: 0, search_path };
        let relations = BTreeSet::from_iter(session.rows(RELATIONS).await?.concat());
        for (text, calls) in calls {
            let lower = text.to_lowercase();
            let words: Vec<_> = lower.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
            // Queries of catalogs, and PostgreSQL's own checks of deferred foreign keys.
            let is_internal = ["regclass", "pg_class", "operator(pg_catalog."]
                .iter()
                .any(|it| lower.contains(it));
            if text.chars().count() == MAX_TEXT {
                trial.unknown += 1;
            } else if words.iter().any(|it| relations.contains(*it)) && !is_internal {
                match trial.errors(session, &text).await? {
                    [None, None] => trial.statements.push((text, calls)),
                    _ => trial.unknown += 1,
                }
            }
        }
        Ok(trial)
    }

    pub async fn run(&self, session: &Session) -> Result<ShardRehearsal, Failure> {
        let mut report = ShardRehearsal { unknown: self.unknown, ..Default::default() };
        for (text, calls) in self.statements.clone() {
            match self.errors(session, &text).await? {
                [None, None] => report.accepted += 1,
                [Some(error), Some(_)] => {
                    report.refused.push(RefusedStatement { text, calls, error })
                }
                _ => report.unknown += 1,
            }
        }
        report.refused.sort_by_key(|it| Reverse(it.calls));
        Ok(report)
    }

    async fn errors(&self, session: &Session, text: &str) -> Result<[Option<String>; 2], Failure> {
        let mut errors = [None, None];
        for (step, error) in errors.iter_mut().enumerate() {
            let path = &self.search_path;
            session.execute(&format!("BEGIN; SET LOCAL search_path = {path}")).await?;
            match plan(session, text, step).await {
                Err(failure) if failure.code == Code::Unreachable => return Err(failure),
                result => *error = result.err().map(|failure| failure.what),
            }
            session.execute("ROLLBACK").await?;
        }
        Ok(errors)
    }
}

/// `step` is the difference between the sample values of consecutive parameters.
async fn plan(session: &Session, text: &str, step: usize) -> Result<(), Failure> {
    let mut query = format!("EXPLAIN {text}");
    for (at, of) in session.parameter_types(text).await?.iter().enumerate().rev() {
        let (schema, name) = (quoted(of.schema(), '"'), quoted(of.name(), '"'));
        let value = literal(&sample(of, 1 + at * step % 9));
        query = query.replace(&format!("${}", at + 1), &format!("({value}::{schema}.{name})"));
    }
    // Citus reports a shard's error, such as for ON CONFLICT without a constraint, in the plan.
    let plan = session.rows(&query).await?.concat();
    match plan.iter().any(|line| line.trim_start().starts_with("Error: ")) {
        true => Err(Failure::new(Code::Precondition, "a shard cannot plan it with the new schema")),
        false => Ok(()),
    }
}

/// NULL would not do, because the planner removes most expressions that contain it.
fn sample(of: &Type, digit: usize) -> String {
    match (of.kind(), of.name()) {
        (Kind::Array(element), _) => format!("{{\"{}\"}}", sample(element, digit)),
        (Kind::Domain(base), _) => sample(base, digit),
        (Kind::Enum(labels), _) => labels.first().cloned().unwrap_or_default(),
        (_, "bool") => "true".to_owned(),
        (_, "uuid") => format!("{digit:032}"),
        (_, "inet" | "cidr") => format!("192.0.2.{digit}"),
        (_, name) if name == "date" || name.starts_with("time") => {
            format!("2000-01-0{digit} 00:00")
        }
        _ => digit.to_string(),
    }
}
