//! Thumbnails: made by workers, one job for each photo.

use std::time::Duration;

use photos_thumbnail::thumbnail;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::bucket::Bucket;
use crate::database::{Database, Error};
use crate::jobs::{Job, Jobs, Work};
use crate::{photos, trace};

const PAUSE: Duration = Duration::from_millis(500);
/// How often somebody looks for photos that were forgotten.
const LOOK: Duration = Duration::from_secs(10);

/// Puts the job into the queue; what does not work now is made up for by [`ask_again`].
pub async fn ask_for(database: &Database, jobs: &Jobs, id: &str) {
    if let Err(why) = jobs.ask_for(id).await {
        eprintln!("{id} waits for its thumbnail: {why}");
    } else if let Err(why) = photos::is_asked_for(database, id).await {
        eprintln!("the thumbnail of {id} will be asked for twice: {why}");
    }
}

/// Asks for the thumbnails of photos whose upload was cut off before it did.
pub async fn ask_again(database: &Database, jobs: &Jobs) {
    loop {
        sleep(LOOK).await;
        match photos::forgotten(database).await {
            Ok(ids) => {
                for id in ids {
                    ask_for(database, jobs, &id).await;
                }
            }
            Err(why) => eprintln!("photos without a thumbnail were not found: {why}"),
        }
    }
}

/// Makes thumbnails until SIGTERM comes; the one that was begun is finished.
pub async fn work(database: &Database, bucket: Option<&Bucket>, queue: &str) -> Result<(), String> {
    let mut terminate = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    let busy = Mutex::new(());
    let serving = async {
        loop {
            let ended = serve(database, bucket, queue, &busy).await;
            eprintln!("the queue cannot be reached: {ended}");
            sleep(PAUSE).await;
        }
    };
    let stopping = async {
        terminate.recv().await;
        busy.lock().await
    };
    tokio::select! {
        never = serving => never,
        _idle = stopping => Ok(()),
    }
}

/// Takes jobs until the connection ends; says why it did. `busy` is locked during each job.
async fn serve(
    database: &Database,
    bucket: Option<&Bucket>,
    queue: &str,
    busy: &Mutex<()>,
) -> String {
    let mut work = match Work::begin(queue).await {
        Ok(work) => work,
        Err(error) => return error.to_string(),
    };
    println!("waiting for photos");
    while let Some(job) = work.next().await {
        let _busy = busy.lock().await;
        let done = match job {
            Ok(job) => trace::within(job.trace(), finish(database, bucket, job)).await,
            Err(error) => return error.to_string(),
        };
        if let Err(why) = done {
            return why;
        }
    }
    "the connection ended".to_owned()
}

async fn finish(database: &Database, bucket: Option<&Bucket>, job: Job) -> Result<(), String> {
    if let Some(id) = job.photo() {
        make(database, bucket, id).await.map_err(|error| error.to_string())?;
    }
    job.done().await.map_err(|error| error.to_string())
}

async fn make(database: &Database, bucket: Option<&Bucket>, id: &str) -> Result<(), Error> {
    // The photo may have been deleted meanwhile.
    let Some((_, whole)) = photos::image(database, bucket, id).await? else { return Ok(()) };
    let small = tokio::task::spawn_blocking(move || thumbnail(&whole)).await;
    match small {
        Ok(Ok(small)) => photos::put_thumbnail(database, id, &small).await,
        Ok(Err(error)) => {
            println!("{id} has no thumbnail: {error}");
            Ok(())
        }
        Err(error) => {
            println!("{id} has no thumbnail: {error}");
            Ok(())
        }
    }
}
