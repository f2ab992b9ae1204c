//! `ctl operator`.

use rung_api::endpoints::ListOperators;
use rung_api::{
    Change, ChangeAnswer, ChangeRequest, Grant, Operator, OperatorChange, OperatorToken,
};
use rung_proto::Failure;

use crate::args::{AddOperatorArguments, OperatorCommand};
use crate::client::{Client, sha256};
use crate::deadline::Deadline;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble, now_ms};
use crate::render::table::Table;
use crate::render::text::words;
use crate::render::time;

pub async fn run(
    screen: &Screen,
    client: &Client,
    command: OperatorCommand,
) -> Result<Exit, Trouble> {
    match command {
        OperatorCommand::Add(arguments) => add(screen, client, arguments).await,
        OperatorCommand::Ls => {
            let all = client.fetch(ListOperators).await?;
            screen.show(
                &all,
                |all| all.operators.iter().map(|operator| operator.name.clone()).collect(),
                |all| {
                    let table = screen.table(&table(&all.operators, now_ms()));
                    format!("{table}\ncluster CA: {}\n", all.ca_hash)
                },
            );
            Ok(Exit::Done)
        }
        OperatorCommand::Rm { name, options } => {
            let change = Change::Operator { change: OperatorChange::Remove { name } };
            mutation::run(screen, client, change, &options).await
        }
    }
}

async fn add(
    screen: &Screen,
    client: &Client,
    arguments: AddOperatorArguments,
) -> Result<Exit, Trouble> {
    let AddOperatorArguments {
        name,
        role,
        apps,
        domains,
        any_domain,
        logs,
        require_sandbox,
        ttl,
        no_expiry,
        options,
    } = arguments;
    let domains = domains.iter().map(|it| it.trim_end_matches('.').to_ascii_lowercase());
    let grant = Grant {
        role,
        apps: apps.into_iter().collect(),
        domains: domains.collect(),
        any_domain,
        logs: logs.into_iter().collect(),
        require_sandbox,
    };
    let undeployed = undeployed_apps(client, &grant).await?;
    let token = OperatorToken::random(client.fetch(ListOperators).await?.ca_hash);
    let ttl_ms = (!no_expiry).then(|| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    let token_hash = sha256(&token.secret);
    let change = OperatorChange::Add { name: name.clone(), grant, token_hash, ttl_ms };
    let request = ChangeRequest {
        dry_run: options.dry_run,
        if_index: options.if_index,
        ..mutation::request(Change::Operator { change })
    };
    let deadline = Deadline::start(options.patience);
    // The operation has no steps: it is complete once it has started.
    match mutation::send(screen, client, &request, deadline).await? {
        ChangeAnswer::Started { .. } => {}
        plan => return mutation::conclude(screen, client, plan, deadline).await,
    }
    // Only the token goes to standard output, so that it can be redirected.
    let token = token.to_string();
    let shown = serde_json::json!({ "name": name, "token": token });
    screen.show(&shown, |_| vec![token.clone()], |_| format!("{token}\n"));
    let expiry = ttl_ms.map_or("never expires".to_owned(), |ttl_ms| {
        format!("expires in {}", time::until(ttl_ms, 0))
    });
    screen.note(&format!("added {name} as {role}; the token {expiry} and is not shown again"));
    for app in undeployed {
        screen.note(&format!(
            "warning: {app} has no domain yet, and without --domain this token cannot add one"
        ));
    }
    Ok(Exit::Done)
}

/// The apps whose first deploy a token without domains would be refused.
async fn undeployed_apps(client: &Client, grant: &Grant) -> Result<Vec<String>, Failure> {
    if grant.apps.is_empty() || !grant.domains.is_empty() {
        return Ok(Vec::new());
    }
    let status = client.status().await?;
    let is_deployed = |name: &str| status.apps.iter().any(|it| it.name == name && it.release > 0);
    Ok(grant.apps.iter().filter(|name| !is_deployed(name)).cloned().collect())
}

fn table(operators: &[Operator], now_ms: u64) -> Table {
    let mut table = Table::new(&["NAME", "ROLE", "APPS", "DOMAINS", "EXPIRES IN", "CREATED BY"]);
    for operator in operators {
        let expires = match operator.expires_ms {
            None => "never".to_owned(),
            Some(_) if operator.is_expired(now_ms) => "expired".to_owned(),
            Some(expires_ms) => time::until(expires_ms, now_ms),
        };
        let note = if operator.grant.require_sandbox { " (sandbox)" } else { "" };
        table.row(vec![
            operator.name.as_str().into(),
            format!("{}{note}", operator.grant.role).into(),
            words(&operator.grant.apps).into(),
            words(&operator.grant.domains).into(),
            expires.into(),
            operator.created_by.as_str().into(),
        ]);
    }
    table
}
