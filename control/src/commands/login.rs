//! `ctl login` and `ctl context`.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use rung_api::OperatorToken;
use rung_api::endpoints::GetLogin;
use rung_proto::{Code, Failure};
use rustix::termios::{self, LocalModes, OptionalActions};
use serde::Serialize;

use crate::args::{ContextCommand, LoginArguments};
use crate::client::{Client, Endpoint, parse_token};
use crate::contexts::{self, Context, Contexts, missing};
use crate::files::read_text;
use crate::mutation::interrupted;
use crate::output::{Exit, Screen, Trouble};
use crate::render::table::Table;
use crate::render::text::clean;
use crate::target::Selection;

/// A context without its token.
#[derive(Serialize)]
struct Listed<'a> {
    name: &'a str,
    url: &'a str,
    current: bool,
}

pub async fn login(
    screen: &Screen,
    selection: &Selection,
    arguments: LoginArguments,
) -> Result<Exit, Trouble> {
    let file = contexts_file()?;
    let token = match (&arguments.token_file, selection.token()) {
        (Some(path), _) => read_text(path)?,
        (None, Some(token)) => token.to_owned(),
        (None, None) if io::stdin().is_terminal() => prompt("Token").await.map_err(|error| {
            Failure::new(Code::Usage, "the token was not entered").because(error)
        })?,
        (None, None) => read_text(Path::new("-"))?,
    };
    let token = selection.parse_token(&token)?;
    let endpoint = Endpoint::new(&arguments.url, token.clone())?;
    let url = endpoint.to_string();
    let login = Client::remote(endpoint).fetch(GetLogin).await?;

    let mut saved = Contexts::load(&file)?;
    let is_other_cluster = |context: &Context| {
        parse_token(&context.token).is_ok_and(|other| other.ca_hash != token.ca_hash)
    };
    if arguments.name.is_none() && saved.contexts.get(&login.cluster).is_some_and(is_other_cluster)
    {
        let what = format!("the context {} belongs to another cluster", login.cluster);
        return Err(Failure::new(Code::AlreadyExists, what)
            .next("choose a name with --name")
            .into());
    }
    let name = arguments.name.unwrap_or_else(|| login.cluster.clone());
    saved.contexts.insert(name.clone(), Context { url, token: token.to_string() });
    saved.current = Some(name.clone());
    saved.save(&file)?;
    let (operator, role) = (clean(&login.operator.name), login.operator.grant.role);
    let line = format!("logged in as {operator} ({role}); the context is {}\n", clean(&name));
    screen.show(&login, |_| vec![name], |_| line);
    Ok(Exit::Done)
}

/// Reads a line from the terminal without showing it.
pub async fn prompt(label: &str) -> io::Result<String> {
    let original = termios::tcgetattr(io::stdin())?;
    let mut hidden = original.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    termios::tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;
    eprint!("{label}: ");
    let line = tokio::task::spawn_blocking(|| io::stdin().lines().next().transpose());
    let line = tokio::select! {
        line = line => line.unwrap_or_else(|error| Err(error.into())),
        () = interrupted() => Err(io::ErrorKind::Interrupted.into()),
    };
    eprintln!();
    termios::tcsetattr(io::stdin(), OptionalActions::Now, &original)?;
    Ok(line?.unwrap_or_default())
}

pub fn context(screen: &Screen, command: ContextCommand) -> Result<Exit, Trouble> {
    let file = contexts_file()?;
    let mut saved = Contexts::load(&file)?;
    let done = match command {
        ContextCommand::Ls => {
            list(screen, &saved);
            return Ok(Exit::Done);
        }
        ContextCommand::Use { name } => {
            let done = format!("the context is {name}, at {}", saved.endpoint(&name)?);
            saved.current = Some(name);
            done
        }
        ContextCommand::Rm { name } => {
            saved.contexts.remove(&name).ok_or_else(|| missing(&name))?;
            saved.current.take_if(|current| *current == name);
            format!("removed the context {name}")
        }
        ContextCommand::SetCa { name, hash } => {
            let context = saved.contexts.get_mut(&name).ok_or_else(|| missing(&name))?;
            let token = OperatorToken { ca_hash: hash, ..parse_token(&context.token)? };
            context.token = token.to_string();
            format!("the context {name} trusts the CA {hash}")
        }
    };
    saved.save(&file)?;
    screen.note(&clean(&done));
    Ok(Exit::Done)
}

fn list(screen: &Screen, saved: &Contexts) {
    let listed = saved.contexts.iter().map(|(name, context)| Listed {
        name,
        url: &context.url,
        current: saved.current.as_ref() == Some(name),
    });
    screen.show(
        &Vec::from_iter(listed),
        |all| all.iter().map(|context| context.name.to_owned()).collect(),
        |all| {
            let mut table = Table::new(&["NAME", "URL", "CURRENT"]);
            for Listed { name, url, current } in all {
                let mark = if *current { "yes" } else { "" };
                table.row(vec![(*name).into(), (*url).into(), mark.into()]);
            }
            screen.table(&table)
        },
    );
}

fn contexts_file() -> Result<PathBuf, Failure> {
    contexts::path().ok_or_else(|| {
        Failure::new(Code::Config, "there is no directory for saved logins")
            .because("neither HOME nor XDG_CONFIG_HOME is set")
            .next("set one of them, or use RUNG_URL and RUNG_TOKEN")
    })
}
