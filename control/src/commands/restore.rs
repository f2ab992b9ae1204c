//! `ctl backup restore`.

use rung_api::endpoints::{ForkDatabase, GetBackupStatus, RestoreApp};
use rung_api::{AppRestoreRequest, ArchiveMoment, ChangeAnswer};
use rung_proto::{Code, Failure};

use crate::args::{ForkArguments, RestoreArguments};
use crate::client::Client;
use crate::deadline::Deadline;
use crate::deletion::Deletion;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::clean;

pub async fn run(
    screen: &Screen,
    client: &Client,
    args: RestoreArguments,
) -> Result<Exit, Trouble> {
    let at_ms = time_of(args.at)?;
    if args.accept_data_loss {
        let name = args.name.as_ref().unwrap_or(&args.app);
        let deletion = Deletion::AppRestore { name, only_lost: args.only_lost };
        args.countdown.run(screen, client, deletion, args.dry_run).await;
    }
    let request = AppRestoreRequest {
        app: args.app,
        at_ms,
        name: args.name,
        accept_data_loss: args.accept_data_loss && !args.only_lost,
        only_lost: args.only_lost,
        confirm_fenced: args.confirm_fenced,
        variables: args.variables,
        share_stores: args.share_stores,
        ttl_ms: None,
        dry_run: args.dry_run,
        requested_by: mutation::requested_by(),
    };
    let answer = client.call(RestoreApp, &request).await?;
    if request.dry_run {
        return Ok(show_plan(screen, &answer));
    }
    let exit = mutation::conclude(screen, client, answer, Deadline::start(args.patience)).await?;
    let name = request.name.unwrap_or(request.app);
    let status = client.fetch(GetBackupStatus).await;
    if status.is_ok_and(|status| status.paused.contains(&name)) {
        screen.note(&format!("`ctl backup resume {name}` starts its workers and cron jobs"));
    }
    Ok(exit)
}

pub async fn fork(screen: &Screen, client: &Client, args: ForkArguments) -> Result<Exit, Trouble> {
    let request = AppRestoreRequest {
        app: args.database,
        at_ms: time_of(args.at)?,
        name: Some(args.name.clone()),
        ttl_ms: Some(u64::try_from(args.expires.as_millis()).unwrap_or(u64::MAX)),
        dry_run: args.dry_run,
        requested_by: mutation::requested_by(),
        ..AppRestoreRequest::default()
    };
    let answer = client.call(ForkDatabase, &request).await?;
    if request.dry_run {
        return Ok(show_plan(screen, &answer));
    }
    let exit = mutation::conclude(screen, client, answer, Deadline::start(args.patience)).await?;
    screen.note(&format!("`ctl db url {}` prints its URL", args.name));
    Ok(exit)
}

fn time_of(moment: ArchiveMoment) -> Result<Option<u64>, Failure> {
    match moment {
        ArchiveMoment::Latest => Ok(None),
        ArchiveMoment::Time(ms) => Ok(Some(ms)),
        ArchiveMoment::Position(_) => {
            Err(Failure::new(Code::Usage, "an app cannot be restored to a position")
                .because("log positions are specific to each of its stores")
                .next("specify a time such as 2026-11-29T12:00:00Z"))
        }
    }
}

fn show_plan(screen: &Screen, answer: &ChangeAnswer) -> Exit {
    let ChangeAnswer::Plan { summary, steps, .. } = answer else { return Exit::Done };
    let line = |(number, step): (usize, &String)| format!("  {number}. {}\n", clean(step));
    let lines: String = (1..).zip(steps).map(line).collect();
    screen.show(answer, |_| steps.clone(), |_| format!("plan: {}\n{lines}", clean(summary)));
    Exit::PlanHasChanges
}
