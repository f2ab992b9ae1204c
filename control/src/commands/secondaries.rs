//! `ctl dns secondary`: the TSIG keys of secondary name servers.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rung_api::endpoints::{ListSecondaries, ListZones};
use rung_api::{Change, ChangeAnswer, ChangeRequest, Secondary, SecondaryChange, TsigSecret};
use rung_proto::{Code, Failure};
use serde::Serialize;

use crate::args::{AddSecondary, SecondaryCommand};
use crate::client::Client;
use crate::deadline::Deadline;
use crate::files::read_text;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::table::{Cell, Table};
use crate::render::text::clean;

/// A generated key. The cluster never returns its secret.
#[derive(Serialize)]
struct NewKey {
    name: String,
    algorithm: &'static str,
    secret: String,
}

pub async fn run(
    screen: &Screen,
    client: &Client,
    command: SecondaryCommand,
) -> Result<Exit, Trouble> {
    match command {
        SecondaryCommand::Add(arguments) => add(screen, client, arguments).await,
        SecondaryCommand::Ls => {
            let all = client.fetch(ListSecondaries).await?;
            let names = |all: &Vec<Secondary>| all.iter().map(|it| it.name.clone()).collect();
            screen.show(&all, names, |all| screen.table(&table(all)));
            Ok(Exit::Done)
        }
        SecondaryCommand::Rm { name, options } => {
            let change = Change::Secondary { change: SecondaryChange::Remove { name } };
            mutation::run(screen, client, change, &options).await
        }
    }
}

async fn add(screen: &Screen, client: &Client, arguments: AddSecondary) -> Result<Exit, Trouble> {
    let AddSecondary { name, algorithm, secret_file, replace, options, .. } = arguments;
    let secret = match &secret_file {
        Some(file) => read_secret(file)?,
        None => algorithm.generate_secret(),
    };
    let zones = client.fetch(ListZones).await?;
    for domain in arguments.domains.iter().filter(|it| zones.iter().all(|z| z.domain != **it)) {
        screen.note(&format!("warning: {} is not a domain of this cluster", clean(domain)));
    }
    let key = NewKey {
        name: name.clone(),
        algorithm: algorithm.name(),
        secret: STANDARD.encode(&secret.0),
    };
    let secondary = Secondary {
        name,
        algorithm,
        domains: arguments.domains.into_iter().collect(),
        notify: arguments.notify.into_iter().collect(),
        name_servers: arguments.name_servers.into_iter().collect(),
    };
    let change = Change::Secondary { change: SecondaryChange::Add { secondary, secret, replace } };
    if secret_file.is_some() || options.dry_run {
        return mutation::run(screen, client, change, &options).await;
    }
    let request = ChangeRequest { if_index: options.if_index, ..mutation::request(change) };
    let deadline = Deadline::start(options.patience);
    // The key is committed with the start of the operation, which has no steps.
    let answer = mutation::send(screen, client, &request, deadline).await?;
    if !matches!(answer, ChangeAnswer::Started { .. }) {
        return mutation::conclude(screen, client, answer, deadline).await;
    }
    screen.show(
        &key,
        |key| vec![format!("{}:{}:{}", key.algorithm, key.name, key.secret)],
        |NewKey { name, algorithm, secret }| {
            format!(
                "key \"{name}\" {{\n    algorithm {algorithm};\n    secret \"{secret}\";\n}};\n"
            )
        },
    );
    screen.note("Copy this key to the secondary now. The secret is not shown again.");
    Ok(Exit::Done)
}

fn read_secret(file: &Path) -> Result<TsigSecret, Failure> {
    let text: String = read_text(file)?.split_whitespace().collect();
    // The decoder's error would quote a part of the secret.
    STANDARD.decode(text).map(TsigSecret).map_err(|_| {
        Failure::new(Code::Usage, format!("{} does not contain a TSIG secret", file.display()))
            .because("it is not valid Base64")
            .next("put only the secret into the file, without the key's name or quotes")
    })
}

fn table(all: &[Secondary]) -> Table {
    fn list<T: ToString>(items: impl IntoIterator<Item = T>, if_empty: &str) -> Cell {
        let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
        if items.is_empty() { if_empty.into() } else { items.join(" ").into() }
    }
    let mut table = Table::new(&["KEY", "ALGORITHM", "DOMAINS", "NOTIFY", "NAME SERVERS"]);
    for secondary in all {
        table.row(vec![
            secondary.name.as_str().into(),
            secondary.algorithm.name().into(),
            list(&secondary.domains, "all"),
            list(&secondary.notify, "-"),
            list(&secondary.name_servers, "-"),
        ]);
    }
    table
}
