//! Plans for adding and removing operators.

use rung_api::{Grant, Operator, OperatorChange, OperatorRole};
use rung_proto::{Code, Failure};

use super::Planned;
use crate::queries::operators::require_app_users;
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::NewOperation;
use crate::state::{MAX_APPS, State};

const MAX_NAME_BYTES: usize = 64;
const MAX_DOMAIN_BYTES: usize = 253;

pub(super) fn change(
    change: &OperatorChange,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let (summary, result, command) = match change {
        OperatorChange::Add { name, grant, token_hash, ttl_ms } => {
            check_name(name)?;
            check_grant(grant)?;
            if state.operators.contains_key(name) {
                let what = format!("the operator {name} exists");
                return Err(Failure::new(Code::AlreadyExists, what)
                    .next(format!("choose another name, or run `ctl operator rm {name}` first")));
            }
            if grant.role == OperatorRole::Deployer {
                require_app_users(state, view)?;
            }
            if grant.require_sandbox {
                crate::queries::sandbox::require("this token", state, view)?;
            }
            let operator = Operator {
                name: name.clone(),
                grant: grant.clone(),
                token_hash: *token_hash,
                created_ms: view.now_ms,
                created_by: String::new(),
                expires_ms: ttl_ms.map(|ttl_ms| view.now_ms.saturating_add(ttl_ms)),
            };
            let summary = format!("add the operator {name} as {}", grant.role);
            (
                summary,
                format!("the operator {name} was added"),
                Command::PutOperator(Box::new(operator)),
            )
        }
        OperatorChange::Remove { name } => {
            if !state.operators.contains_key(name) {
                return Err(Failure::new(Code::NotFound, format!("there is no operator {name}"))
                    .next("`ctl operator ls` lists them"));
            }
            (
                format!("remove the operator {name}"),
                format!("the operator {name} was removed"),
                Command::RemoveOperator { name: name.clone() },
            )
        }
    };
    Ok(Some(NewOperation {
        kind: "operator".to_owned(),
        summary,
        result,
        subjects: Vec::new(),
        initial: vec![command],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}

fn usage(what: impl Into<String>) -> Failure {
    Failure::new(Code::Usage, what)
}

fn check_name(name: &str) -> Result<(), Failure> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if starts_well && name.len() <= MAX_NAME_BYTES && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(usage("the operator's name is invalid")
        .because("a name has 1 to 64 letters, digits and -_.@, and begins with a letter or digit"))
}

fn check_grant(grant: &Grant) -> Result<(), Failure> {
    let is_deployer = grant.role == OperatorRole::Deployer;
    if is_deployer && grant.apps.is_empty() {
        return Err(usage("a deployer needs at least one app").next("add --app NAME"));
    }
    if !is_deployer && grant.apps.len() + grant.domains.len() > 0 {
        return Err(usage(format!("the role {} applies to the whole cluster", grant.role))
            .next("remove --app and --domain, or use --role deployer"));
    }
    if !is_deployer && (grant.any_domain || !grant.logs.is_empty()) {
        return Err(usage("--any-domain and --logs apply only to deployers")
            .next("remove it, or use --role deployer"));
    }
    if !is_deployer && grant.require_sandbox {
        return Err(usage("--require-sandbox applies only to deployers")
            .next("remove it, or use --role deployer"));
    }
    if (grant.apps.len() + grant.logs.len()).max(grant.domains.len()) > MAX_APPS {
        return Err(usage(format!("a deployer has at most {MAX_APPS} apps and as many domains")));
    }
    for app in grant.apps.iter().chain(&grant.logs) {
        rung_bundle::check_name(app.strip_suffix("-*").unwrap_or(app)).map_err(|why| {
            usage("an app's name is invalid")
                .because(why)
                .next("use a name, or a pattern such as 'shop-pr-*'")
        })?;
    }
    for domain in &grant.domains {
        let mut labels = domain.strip_prefix("*.").unwrap_or(domain.as_str()).split('.');
        let has_bad_label = labels.any(|label| rung_bundle::check_name(label).is_err());
        if has_bad_label || domain.len() > MAX_DOMAIN_BYTES {
            return Err(usage("a domain is invalid")
                .because("expected a lowercase name such as shop.example.org or *.example.org"));
        }
    }
    Ok(())
}
