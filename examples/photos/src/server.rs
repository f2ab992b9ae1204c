//! Which path does what.

use std::convert::Infallible;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::accounts::{self, Account, Entry};
use crate::bucket::Bucket;
use crate::cache::Cache;
use crate::database::{Database, Error};
use crate::jobs::Jobs;
use crate::people::{self, Person};
use crate::{pages, photos, request, thumbnails, trace};

type Reply = Response<Full<Bytes>>;

/// How long connections may take to finish after a signal.
const FINISH: Duration = Duration::from_secs(25);
const HEAD: Duration = Duration::from_secs(30);
/// The key of the list of people, and how long pages are kept that may change elsewhere.
const PEOPLE: &str = "page:people";
const KEPT_PEOPLE: Duration = Duration::from_secs(5);
const KEPT_THUMBNAIL: Duration = Duration::from_secs(3600);

/// What the pages are made from. Clones are the same.
#[derive(Clone)]
pub struct Site {
    pub database: Rc<Database>,
    /// Stores the images. Without it, the database does.
    pub bucket: Option<Rc<Bucket>>,
    /// Where thumbnails are asked for, if anywhere.
    pub jobs: Option<Rc<Jobs>>,
    /// What is asked before the database, if there is one.
    pub cache: Option<Rc<Cache>>,
}

/// Serves until the future is done, then finishes what is in progress.
pub async fn serve(listener: TcpListener, site: Site, end: impl Future<Output = ()>) {
    let (stop, _) = watch::channel(false);
    let mut connections = JoinSet::new();
    let mut end = pin!(end);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    connections.spawn_local(connection(stream, site.clone(), stop.subscribe()));
                }
                // Out of file descriptors, for example: those in use will end.
                Err(error) => {
                    eprintln!("a connection was not accepted: {error}");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            },
            Some(_) = connections.join_next() => {}
            () = &mut end => break,
        }
    }
    drop(listener);
    let _ = stop.send(true);
    let finished = async { while connections.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(FINISH, finished).await;
}

async fn connection(stream: TcpStream, site: Site, mut stop: watch::Receiver<bool>) {
    let _ = stream.set_nodelay(true);
    let service = service_fn(move |request| {
        let site = site.clone();
        async move { Ok::<_, Infallible>(answer(&site, request).await) }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let stopped = async move { stop.wait_for(|stop| *stop).await.is_ok() };
    tokio::select! {
        // A client that went away is no news.
        _ = connection.as_mut() => {}
        _ = stopped => {
            connection.as_mut().graceful_shutdown();
            let _ = connection.await;
        }
    }
}

async fn answer(site: &Site, request: Request<Incoming>) -> Reply {
    let line = format!("{} {}", request.method(), request.uri().path());
    match trace::within(trace::of(request.headers()), route(site, request)).await {
        Ok(reply) => reply,
        Err(error) => {
            eprintln!("{line}: {error}");
            let status = match error {
                Error::Unavailable(_) | Error::Bucket(_) => StatusCode::SERVICE_UNAVAILABLE,
                Error::Database(_) => StatusCode::INTERNAL_SERVER_ERROR,
            };
            let text = "That did not work just now. Nothing is lost; try again in a moment.";
            html(status, pages::message("Not now", text))
        }
    }
}

async fn route(site: &Site, request: Request<Incoming>) -> Result<Reply, Error> {
    let database = &*site.database;
    let path = request.uri().path().to_owned();
    let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
    let is_change = !matches!(*request.method(), Method::GET | Method::HEAD);
    if is_change && !request::is_from_this_site(request.headers()) {
        return Ok(refused(403, "This came from another site."));
    }
    match (request.method(), parts.as_slice()) {
        (&Method::GET | &Method::HEAD, ["up"]) => Ok(text(StatusCode::OK, "up\n")),
        (&Method::GET | &Method::HEAD, [""]) => home(database, request.headers(), None).await,
        (&Method::GET | &Method::HEAD, ["cache"]) => {
            let counts = site.cache.as_ref().map(|it| (it.found.get(), it.asked.get()));
            Ok(html(StatusCode::OK, pages::hit_ratio(counts)))
        }
        (&Method::POST, ["signup"]) => enter(database, request, true).await,
        (&Method::POST, ["login"]) => enter(database, request, false).await,
        (&Method::POST, ["logout"]) => {
            if let Some(token) = request::session(request.headers()) {
                accounts::log_out(database, &token).await?;
            }
            Ok(home_again(Some(request::set_cookie(""))))
        }
        (&Method::POST, ["photos"]) => upload(site, request).await,
        (&Method::GET | &Method::HEAD, ["photos", id]) if is_id(id) => image(site, id).await,
        (&Method::GET | &Method::HEAD, ["photos", id, "small"]) if is_id(id) => {
            Ok(match thumbnail(site, id).await? {
                Some(small) => picture("image/jpeg", small),
                None => refused(404, "There is no such thumbnail."),
            })
        }
        (&Method::POST, ["photos", id, "delete"]) if is_id(id) => {
            match visitor(database, request.headers()).await? {
                Some(account) => {
                    photos::remove(database, site.bucket.as_deref(), &account.id, id).await?;
                    if let Some(cache) = &site.cache {
                        cache.forget(&thumbnail_key(id)).await;
                    }
                    Ok(home_again(None))
                }
                None => Ok(refused(401, "Log in first.")),
            }
        }
        (&Method::GET | &Method::HEAD, ["people", rest @ ..]) if rest.len() < 2 => {
            show_people(site, request.headers(), rest.first().copied()).await
        }
        (&Method::PUT, ["people", id]) => {
            let id = (*id).to_owned();
            put_person(site, request, &id).await
        }
        _ => Ok(refused(404, "There is no such page.")),
    }
}

fn is_id(text: &str) -> bool {
    text.len() == 36 && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
}

async fn visitor(database: &Database, headers: &HeaderMap) -> Result<Option<Account>, Error> {
    match request::session(headers) {
        Some(token) => accounts::of_session(database, &token).await,
        None => Ok(None),
    }
}

async fn home(
    database: &Database,
    headers: &HeaderMap,
    problem: Option<(u16, &str)>,
) -> Result<Reply, Error> {
    let status = problem.and_then(|(status, _)| StatusCode::from_u16(status).ok());
    let why = problem.map(|(_, why)| why);
    let page = match visitor(database, headers).await? {
        Some(account) => {
            let photos = photos::of_account(database, &account.id).await?;
            pages::own_photos(&account, &photos, why)
        }
        None => pages::start(why),
    };
    Ok(html(status.unwrap_or(StatusCode::OK), page))
}

async fn enter(
    database: &Database,
    request: Request<Incoming>,
    is_new: bool,
) -> Result<Reply, Error> {
    let [name, password] = match request::form(request, ["name", "password"]).await {
        Ok(fields) => fields,
        Err((status, why)) => return Ok(refused(status, why)),
    };
    let entry = match is_new {
        true => accounts::sign_up(database, &name, &password).await?,
        false => accounts::log_in(database, &name, &password).await?,
    };
    Ok(match entry {
        Entry::Session(token) => home_again(Some(request::set_cookie(&token))),
        Entry::Refused(why) => html(StatusCode::FORBIDDEN, pages::start(Some(why))),
    })
}

async fn upload(site: &Site, request: Request<Incoming>) -> Result<Reply, Error> {
    let database = &*site.database;
    let headers = request.headers().clone();
    let Some(account) = visitor(database, &headers).await? else {
        return Ok(refused(401, "Log in first."));
    };
    match request::upload(request).await {
        Ok(upload) => {
            let id = photos::add(database, site.bucket.as_deref(), &account.id, upload).await?;
            if let Some(jobs) = &site.jobs {
                // Until it is there, the page shows the whole image.
                thumbnails::ask_for(database, jobs, &id).await;
            }
            Ok(home_again(None))
        }
        Err(problem) => home(database, &headers, Some(problem)).await,
    }
}

async fn image(site: &Site, id: &str) -> Result<Reply, Error> {
    let found = photos::image(&site.database, site.bucket.as_deref(), id).await?;
    let Some((media_type, image)) = found else {
        return Ok(refused(404, "There is no such photo."));
    };
    Ok(picture(&media_type, image))
}

fn thumbnail_key(id: &str) -> String {
    format!("thumbnail:{id}")
}

/// A thumbnail, from the cache if it is there.
async fn thumbnail(site: &Site, id: &str) -> Result<Option<Vec<u8>>, Error> {
    let key = thumbnail_key(id);
    if let Some(cache) = &site.cache
        && let Some(small) = cache.get(&key).await
    {
        return Ok(Some(small));
    }
    let small = photos::thumbnail(&site.database, id).await?;
    if let (Some(cache), Some(small)) = (&site.cache, &small) {
        cache.set(&key, small, KEPT_THUMBNAIL).await;
    }
    Ok(small)
}

fn picture(media_type: &str, image: Vec<u8>) -> Reply {
    let response = Response::builder()
        .header(header::CONTENT_TYPE, media_type)
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        // The id belongs to one image for ever. Edges let go of a deleted one soon.
        .header(header::CACHE_CONTROL, "public, max-age=31536000, s-maxage=600, immutable")
        .body(Full::new(image.into()));
    response.expect("the header values are valid")
}

async fn show_people(site: &Site, headers: &HeaderMap, id: Option<&str>) -> Result<Reply, Error> {
    let id = match id.map(str::parse::<i32>).transpose() {
        Ok(id) => id,
        Err(_) => return Ok(refused(404, "An id is a number.")),
    };
    let is_list = id.is_none() && !request::wants_json(headers);
    if let (true, Some(cache)) = (is_list, &site.cache)
        && let Some(page) = cache.get(PEOPLE).await
    {
        return Ok(html(StatusCode::OK, String::from_utf8_lossy(&page).into_owned()));
    }
    let mut found = people::find(&site.database, id).await?;
    if id.is_some() && found.is_empty() {
        return Ok(refused(404, "There is no such person."));
    }
    if !request::wants_json(headers) {
        let page = pages::people(&found);
        if let (true, Some(cache)) = (is_list, &site.cache) {
            cache.set(PEOPLE, page.as_bytes(), KEPT_PEOPLE).await;
        }
        return Ok(html(StatusCode::OK, page));
    }
    Ok(match (id, found.pop()) {
        (Some(_), Some(person)) => json(StatusCode::OK, &person),
        (_, last) => {
            found.extend(last);
            json(StatusCode::OK, &found)
        }
    })
}

async fn put_person(site: &Site, request: Request<Incoming>, id: &str) -> Result<Reply, Error> {
    let person: Person = match request::json(request).await {
        Ok(person) => person,
        Err(why) => return Ok(text(StatusCode::BAD_REQUEST, &format!("{why}\n"))),
    };
    if person.id.to_string() != id {
        return Ok(text(StatusCode::BAD_REQUEST, "the id is not that of the path\n"));
    }
    if let Some(why) = person.problem() {
        return Ok(text(StatusCode::BAD_REQUEST, &format!("{why}\n")));
    }
    people::put(&site.database, &person).await?;
    if let Some(cache) = &site.cache {
        cache.forget(PEOPLE).await;
    }
    Ok(json(StatusCode::OK, &person))
}

fn reply(status: StatusCode, kind: &'static str, body: String) -> Reply {
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, kind)
        .header(header::CACHE_CONTROL, "no-store")
        .body(Full::new(body.into()));
    response.expect("the header values are valid")
}

fn html(status: StatusCode, body: String) -> Reply {
    reply(status, "text/html; charset=utf-8", body)
}

fn text(status: StatusCode, body: &str) -> Reply {
    reply(status, "text/plain; charset=utf-8", body.to_owned())
}

fn json(status: StatusCode, value: &impl serde::Serialize) -> Reply {
    let body = serde_json::to_string(value).expect("these types can be written");
    reply(status, "application/json", body + "\n")
}

fn refused(status: u16, why: &str) -> Reply {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_REQUEST);
    html(status, pages::message("Photos", why))
}

/// Back to the start page, so that reloading it repeats nothing.
fn home_again(cookie: Option<String>) -> Reply {
    let mut response = Response::builder().status(StatusCode::SEE_OTHER).header("location", "/");
    if let Some(cookie) = cookie {
        response = response.header(header::SET_COOKIE, cookie);
    }
    response.body(Full::default()).expect("the header values are valid")
}
