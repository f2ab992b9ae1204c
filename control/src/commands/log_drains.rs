//! `ctl log-drain`.

use std::collections::BTreeMap;

use rung_api::endpoints::ListLogDrains;
use rung_api::{Change, ListedLogDrain, LogDrainSettings};
use rung_proto::{Code, Failure};

use crate::args::LogDrainCommand;
use crate::client::Client;
use crate::files::read_text;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble, now_ms};
use crate::render::table::{Cell, Table, Tone};
use crate::render::text::clean;
use crate::render::time;

pub async fn run(
    screen: &Screen,
    client: &Client,
    command: LogDrainCommand,
) -> Result<Exit, Trouble> {
    let (change, options) = match command {
        LogDrainCommand::Add { name, otlp, header_file, apps, no_requests, replace, options } => {
            let text = header_file.as_deref().map(read_text).transpose()?.unwrap_or_default();
            let (headers, apps) = (headers(&text)?, apps.into_iter().collect());
            let settings = Some(LogDrainSettings { url: otlp, headers, apps, no_requests });
            (Change::SetLogDrain { name, settings, replace }, options)
        }
        LogDrainCommand::Rm { name, options } => {
            (Change::SetLogDrain { name, settings: None, replace: false }, options)
        }
        LogDrainCommand::Ls => {
            screen.show(
                &client.fetch(ListLogDrains).await?,
                |all| all.iter().map(|it| it.name.clone()).collect(),
                |all| screen.table(&table(all)) + &problems(all),
            );
            return Ok(Exit::Done);
        }
    };
    mutation::run_single_write(screen, client, change, &options, Vec::new()).await
}

fn headers(text: &str) -> Result<BTreeMap<String, String>, Failure> {
    let parse = |(line, number): (&str, usize)| {
        let invalid =
            || Failure::new(Code::Usage, format!("line {number} of --header-file is invalid"));
        let (name, value) =
            line.split_once(':').ok_or_else(|| invalid().because("expected `Name: value`"))?;
        Ok((name.trim().to_owned(), value.trim().to_owned()))
    };
    text.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty()).map(parse).collect()
}

fn table(all: &[ListedLogDrain]) -> Table {
    let mut table = Table::new(&["DRAIN", "STATE", "REQUESTS", "APPS"]);
    for ListedLogDrain { name, drain, problems } in all {
        let state = match problems.iter().map(|(_, it)| it.is_loss).min() {
            None => Cell::toned("ok", Tone::Good),
            Some(is_loss) => Cell::toned(if is_loss { "lost lines" } else { "failing" }, Tone::Bad),
        };
        let apps = if drain.apps.is_empty() {
            "all".to_owned()
        } else {
            Vec::from_iter(drain.apps.clone()).join(" ")
        };
        let requests = if drain.no_requests { "no" } else { "yes" };
        table.row(vec![name.as_str().into(), state, requests.into(), apps.into()]);
    }
    table
}

fn problems(all: &[ListedLogDrain]) -> String {
    let lines = all.iter().flat_map(|it| &it.problems).map(|(node, it)| {
        let (what, when) = (
            if it.is_loss { "lost lines" } else { "began to fail" },
            time::ago(it.since_ms, now_ms()),
        );
        clean(&format!("{} on {node} {what} {when}: {}", it.drain, it.error)).to_string() + "\n"
    });
    lines.collect()
}
