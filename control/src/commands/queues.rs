//! Queues and their jobs.

use rung_api::endpoints::{
    DeleteQueue, GetQueue, GetQueueUrl, ListJobs, ListQueues, PurgeQueue, ReplayJobs,
};
use rung_api::markers::SEVERAL_QUEUES;
use rung_api::{Queue, QueueDeletion, QueueList, ReplayRequest, WaitingJobs};
use rung_proto::{Code, Failure};

use crate::args::QueueCommand;
use crate::client::Client;
use crate::output::{Exit, Format, Screen, Trouble, now_ms};
use crate::render::table::Table;
use crate::render::text::{clean, counted};
use crate::render::{databases, queues};

pub async fn run(screen: &Screen, client: &Client, command: QueueCommand) -> Result<Exit, Trouble> {
    match command {
        QueueCommand::Ls(filter) => {
            let mut list = client.fetch(ListQueues).await?;
            list.queues.retain(|queue| filter.includes(&queue.app));
            screen.show(
                &list,
                |list| list.queues.iter().map(full_name).collect(),
                |list| screen.table(&queues::list(&list.queues)) + &queues::errors(&list.queues),
            );
        }
        QueueCommand::Show { queue } => {
            let queue = find(client, &queue).await?;
            let detail = client.fetch(GetQueue::new(&queue.app, &queue.name)).await?;
            screen.show(
                &detail,
                |detail| vec![full_name(&detail.queue)],
                |detail| {
                    let copies = databases::copies(detail.store.as_slice());
                    let queue = screen.table(&queues::one(&detail.queue, now_ms()));
                    if detail.queue.source.is_some() {
                        return queue + &queues::errors(std::slice::from_ref(&detail.queue));
                    }
                    format!("{queue}\n{}", screen.table(&copies))
                },
            );
        }
        QueueCommand::Peek { queue, jobs } => {
            let found = waiting(client, &queue, jobs).await?;
            show_jobs(screen, &found, &queues::jobs(&found.jobs, now_ms()));
        }
        QueueCommand::Dlq { queue, jobs } => {
            let mut found = waiting(client, &queue, jobs).await?;
            found.jobs.retain(|job| job.died.is_some());
            show_jobs(screen, &found, &queues::dead_letters(&found.jobs, now_ms()));
        }
        QueueCommand::Purge { queue } => {
            let queue = find(client, &queue).await?;
            let done = client.call(PurgeQueue::new(&queue.app, &queue.name), &()).await?;
            told(screen, &done, format!("purged {}", counted(done.removed, "job")));
        }
        QueueCommand::Delete { queue, if_empty } => {
            let queue = find(client, &queue).await?;
            let wanted = QueueDeletion { if_empty };
            let done = client.call(DeleteQueue::new(&queue.app, &queue.name), &wanted).await?;
            let name = full_name(&queue);
            told(screen, &done, format!("deleted {name} and {}", counted(done.removed, "job")));
        }
        QueueCommand::Replay { queue, jobs } => {
            let queue = find(client, &queue).await?;
            let wanted = ReplayRequest { most: jobs.unwrap_or(queue.ready), all: jobs.is_none() };
            let done = client.call(ReplayJobs::new(&queue.app, &queue.name), &wanted).await?;
            told(screen, &done, format!("replayed {}", counted(done.replayed, "job")));
            if done.kept > 0 {
                screen.note(&format!(
                    "skipped {} that had not been dead-lettered",
                    counted(done.kept, "job")
                ));
            }
        }
        QueueCommand::Url { app } => {
            let url = client.fetch(GetQueueUrl::new(&app)).await?;
            screen.show(&url, |url| vec![url.url.clone()], |url| format!("{}\n", url.url));
        }
    }
    Ok(Exit::Done)
}

fn told<T: serde::Serialize>(screen: &Screen, done: &T, text: String) {
    screen.show(done, |_| vec![text.clone()], |_| format!("{}\n", clean(&text)));
}

fn show_jobs(screen: &Screen, found: &WaitingJobs, table: &Table) {
    match screen.format {
        Format::Json => screen.json(found),
        Format::Name => found.jobs.iter().for_each(|job| screen.data(&job.body)),
        Format::Table | Format::Wide => screen.print(&screen.table(table)),
    }
}

fn full_name(queue: &Queue) -> String {
    format!("{}/{}", queue.app, queue.name)
}

async fn waiting(client: &Client, queue: &str, jobs: u16) -> Result<WaitingJobs, Trouble> {
    let queue = find(client, queue).await?;
    Ok(client.fetch(ListJobs::new(&queue.app, &queue.name, jobs)).await?)
}

/// The queue that somebody means by `APP/QUEUE`, or by `QUEUE` alone.
async fn find(client: &Client, wanted: &str) -> Result<Queue, Trouble> {
    let QueueList { queues } = client.fetch(ListQueues).await?;
    Ok(choose(queues, wanted)?)
}

fn choose(queues: Vec<Queue>, wanted: &str) -> Result<Queue, Failure> {
    let known: Vec<String> = queues.iter().map(full_name).collect();
    if let Some(at) = known.iter().position(|name| name == wanted) {
        return queues.into_iter().nth(at).ok_or_else(|| Failure::new(Code::NotFound, wanted));
    }
    let mut named: Vec<Queue> = queues.into_iter().filter(|queue| queue.name == wanted).collect();
    match named.len() {
        1 => Ok(named.remove(0)),
        0 => {
            let why = match known.is_empty() {
                true => "no app has declared a queue yet".to_owned(),
                false => format!("the queues are: {}", known.join(", ")),
            };
            Err(Failure::new(Code::NotFound, format!("there is no queue {wanted}")).because(why))
        }
        _ => Err(Failure::new(Code::Usage, format!("{SEVERAL_QUEUES} {wanted}"))
            .because(named.iter().map(full_name).collect::<Vec<_>>().join(", "))
            .next("specify the queue as APP/QUEUE")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(app: &str, name: &str) -> Queue {
        let (app, name) = (app.to_owned(), name.to_owned());
        let (ready, unacked, consumers, oldest_ms) = (0, 0, 0, 0);
        let (published, finished, since_ms) = (0, 0, 0);
        Queue {
            app,
            name,
            leader: None,
            source: None,
            unacked_unknown: false,
            error: None,
            ready,
            unacked,
            consumers,
            oldest_ms,
            published,
            finished,
            since_ms,
        }
    }

    #[test]
    fn a_queue_is_found_by_its_full_name_or_alone_where_that_is_clear() {
        let all = || vec![queue("a", "mail"), queue("b", "mail"), queue("b", "x/y")];
        let found = |wanted: &str| choose(all(), wanted).map(|queue| full_name(&queue));
        assert_eq!(found("b/mail").unwrap(), "b/mail");
        assert_eq!(found("x/y").unwrap(), "b/x/y");
        assert_eq!(found("b/x/y").unwrap(), "b/x/y");
        assert_eq!(found("mail").unwrap_err().code, Code::Usage);
        assert_eq!(found("c/mail").unwrap_err().code, Code::NotFound);
    }
}
