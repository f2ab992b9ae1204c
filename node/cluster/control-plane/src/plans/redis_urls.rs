//! The plan of `ctl redis set-url`: a restart with other URLs.

use rung_proto::{Code, Failure, Role};

use super::restart::restart;
use super::{Planned, Prepared, find_app};
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::Command;
use crate::state::operation::{NewOperation, Work, app_subject};

pub(super) fn set(
    name: &str,
    bare: bool,
    prepared: Prepared,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    find_app(name, state)?;
    let mut roles = vec![Role::Redis, Role::Cache];
    if roles.iter().all(|role| state.has_bare_url(name, *role).is_none()) {
        return Err(Failure::new(Code::NotFound, format!("{name} has no Redis and no cache"))
            .next("add [redis] or [cache] to its rung.toml, and deploy it"));
    }
    roles.retain(|role| state.has_bare_url(name, *role) == Some(!bare));
    if roles.is_empty() {
        return Ok(None);
    }
    let commands =
        |on| roles.iter().map(move |&role| Command::SetBareUrl { app: name.to_owned(), role, on });
    let (mut initial, steps, mut compensation) = restart(name, prepared, state, view)?
        .map(|it| (it.initial, it.steps, it.compensation))
        .unwrap_or_default();
    initial.extend(commands(bare));
    if let Some(Work::Apply(undo)) = compensation.first_mut().map(|step| &mut step.work) {
        undo.extend(commands(!bare));
    }
    let database = if bare { "no database" } else { "database 0" };
    Ok(Some(NewOperation {
        kind: "restart".to_owned(),
        summary: format!("restart {name} with Redis URLs that select {database}"),
        result: format!("the Redis URLs of {name} select {database}"),
        subjects: vec![app_subject(name)],
        initial,
        steps,
        compensation,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::Machine;
    use crate::samples::{Applies, cluster, put_release, view};
    use crate::state::StoreKind;
    use crate::state::command::DatabaseCommand;
    use crate::state::redis_urls::FORMAT;

    fn add_cache(machine: &mut Machine) {
        let (app, verifier) = ("shop".to_owned(), "v".to_owned());
        machine.done(Command::SetVerifier { app, role: Role::Cache, verifier });
    }

    fn add_redis(machine: &mut Machine) {
        let change = DatabaseCommand::Create { verifier: "v".to_owned(), kind: StoreKind::Redis };
        machine.done(Command::Database { database: StoreKind::Redis.name_for("shop"), change });
    }

    fn paths(machine: &Machine) -> [&'static str; 2] {
        [Role::Redis, Role::Cache].map(|role| machine.state.redis_url_path("shop", role))
    }

    /// An app of the previous format, which gets one store before the raise and one after it.
    fn upgraded(before: fn(&mut Machine), after: fn(&mut Machine)) -> Machine {
        let mut machine = cluster(&["east"]);
        machine.state.format = FORMAT - 1;
        machine.done(Command::AssignRole { role: Role::Web, node: rung_proto::NodeId(1) });
        machine.done(put_release("shop", 1, 1));
        machine.done(Command::SetCurrent { app: "shop".to_owned(), release: 1 });
        before(&mut machine);
        machine.done(Command::SetFormat { format: FORMAT });
        after(&mut machine);
        machine
    }

    #[test]
    fn only_a_store_that_is_created_after_the_raise_has_a_bare_url() {
        assert_eq!(paths(&upgraded(add_redis, add_cache)), ["/0", ""]);
        let mut machine = upgraded(add_cache, add_redis);
        add_cache(&mut machine);
        assert_eq!(paths(&machine), ["", "/0"]);
    }

    #[test]
    fn a_failed_restart_restores_only_the_urls_that_it_changed() {
        let mut machine = upgraded(add_redis, add_cache);
        let plan = |machine: &Machine| {
            let sealed = crate::state::sealed::ClusterKey::generate().seal("env/shop", &[]);
            let prepared = Prepared { env: Some((sealed, Vec::new())), ..Prepared::default() };
            set("shop", true, prepared, &machine.state, &view(&machine.state)).unwrap()
        };
        let operation = plan(&machine).unwrap();
        machine.done(Command::All(operation.initial));
        assert_eq!(paths(&machine), ["", ""]);
        assert!(plan(&machine).is_none());
        let Work::Apply(undo) = &operation.compensation[0].work else { panic!("no commands") };
        machine.done(Command::All(undo.clone()));
        assert_eq!(paths(&machine), ["/0", ""]);
    }
}
