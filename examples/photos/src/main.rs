//! A site for photos, as anybody would write it. See README.md.

mod accounts;
mod bucket;
mod cache;
mod database;
mod jobs;
mod pages;
mod people;
mod photos;
mod request;
mod server;
mod thumbnails;
mod trace;

use std::net::SocketAddr;
use std::rc::Rc;

use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::bucket::Bucket;
use crate::cache::Cache;
use crate::database::Database;
use crate::jobs::Jobs;
use crate::server::Site;

fn main() -> Result<(), String> {
    // One thread is enough for what it does; more instances use more processors.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start: {error}"))?;
    runtime.block_on(tokio::task::LocalSet::new().run_until(run()))
}

async fn run() -> Result<(), String> {
    let url = variable("DATABASE_URL")?;
    let part = std::env::args().nth(1);
    let near = std::env::var("DATABASE_REPLICA_URL").ok();
    // A worker may hear of a photo before the copy near it has it, so it asks the primary.
    let replica = near.filter(|_| part.is_none()).unwrap_or_else(|| url.clone());
    let database = Rc::new(Database::new(&url, &replica)?);
    database.create_schema().await.map_err(|error| format!("the tables: {error}"))?;
    let bucket = Bucket::from_env()?;
    if bucket.is_some() {
        database
            .allow_rows_without_image()
            .await
            .map_err(|error| format!("the tables: {error}"))?;
    }
    match part.as_deref() {
        None => serve(database, bucket.map(Rc::new)).await,
        Some("worker") => {
            thumbnails::work(&database, bucket.as_ref(), &variable("QUEUE_URL")?).await
        }
        Some(other) => Err(format!("there is no part {other:?}; say worker, or nothing")),
    }
}

async fn serve(database: Rc<Database>, bucket: Option<Rc<Bucket>>) -> Result<(), String> {
    let address = listen_address()?;
    // Without a queue there are no thumbnails, and pages show whole photos.
    let jobs = std::env::var("QUEUE_URL").ok().map(|url| Rc::new(Jobs::new(url)));
    if let Some(jobs) = jobs.clone() {
        let database = database.clone();
        tokio::task::spawn_local(async move { thumbnails::ask_again(&database, &jobs).await });
    }
    let cache = std::env::var("CACHE_URL").ok().map(|url| Cache::new(&url)).transpose()?;
    let cache = cache.map(Rc::new);
    let listener = TcpListener::bind(address)
        .await
        .map_err(|error| format!("cannot listen on {address}: {error}"))?;
    let mut terminate = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    println!("listening on {address}");
    server::serve(listener, Site { database, bucket, jobs, cache }, async move {
        terminate.recv().await;
        println!("SIGTERM: finishing what is in progress");
    })
    .await;
    Ok(())
}

fn variable(name: &str) -> Result<String, String> {
    std::env::var(name).map_err(|_| format!("the variable {name} is not set"))
}

fn listen_address() -> Result<SocketAddr, String> {
    let host = std::env::var("HOST").unwrap_or_else(|_| "127.0.0.1".to_owned());
    let address = format!("{host}:{}", variable("PORT")?);
    address.parse().map_err(|_| format!("HOST and PORT give {address:?}, which is no address"))
}
