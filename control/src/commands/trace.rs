//! The life of a request.

use std::time::{Duration, Instant};

use rung_api::endpoints::{GetTrace, ResolveHost, VisitApp};
use rung_api::{TraceStep, Visit};
use rung_proto::trace::TraceId;
use rung_proto::{Code, Failure, Role};
use serde::Serialize;

use crate::client::Client;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::milliseconds;
use crate::render::trace;

/// A load balancer tells of a request just after its client has the response.
const PATIENCE: Duration = Duration::from_secs(1);
const AGAIN: Duration = Duration::from_millis(20);

/// What is known of a request.
#[derive(Serialize)]
struct Life {
    trace: TraceId,
    /// Of the request, if it was made for this.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    steps: Vec<TraceStep>,
}

pub async fn run(screen: &Screen, client: &Client, what: &str) -> Result<Exit, Trouble> {
    let life = match what.parse() {
        Ok(trace) => Life { trace, status: None, steps: steps(client, trace).await? },
        Err(_) => visit(screen, client, what).await?,
    };
    if life.steps.is_empty() {
        return Err(Failure::new(Code::NotFound, "the trace was not found on any node")
            .because(
                "only recent traces are retained, and only for requests whose traceparent ends in \
                 -01",
            )
            .next("`ctl trace URL` sends a request and shows its trace")
            .into());
    }
    screen.show(
        &life,
        |life| vec![life.trace.to_string()],
        |life| screen.table(&trace::table(&life.steps)),
    );
    Ok(Exit::failed_if(life.status.is_some_and(|status| status >= 500 || status == 0)))
}

async fn steps(client: &Client, trace: TraceId) -> Result<Vec<TraceStep>, Failure> {
    client.fetch(GetTrace::new(trace)).await
}

/// Does what a browser does: asks for the address, then for the page.
async fn visit(screen: &Screen, client: &Client, url: &str) -> Result<Life, Failure> {
    let (host, path) = parts(url)?;
    let name = client.fetch(ResolveHost::new(host)).await?;
    let to = name.addresses.first().map(ToString::to_string).unwrap_or_default();
    let visit = client.fetch(VisitApp::new(to, host, path)).await?;
    let until = Instant::now() + PATIENCE;
    let mut steps = steps(client, visit.trace).await?;
    while !steps.iter().any(|step| step.role == Role::Lb) && Instant::now() < until {
        tokio::time::sleep(AGAIN).await;
        steps = self::steps(client, visit.trace).await?;
    }
    steps.insert(0, name.step);
    let Visit { trace, status, took_us, location } = visit;
    screen.note(&format!("{status} after {}, trace {trace}", milliseconds(took_us)));
    if let Some(location) = location {
        screen.note(&format!("the response redirects to {location}"));
    }
    Ok(Life { trace, status: Some(status), steps })
}

/// The host and the path of a URL, which may lack its beginning and its port.
fn parts(url: &str) -> Result<(&str, &str), Failure> {
    let unusable = |why: &str| {
        Err(Failure::new(Code::Usage, "the argument is not a valid trace ID or URL")
            .because(why)
            .next("for example `ctl trace photos.test/photos`"))
    };
    if url.starts_with("https://") {
        return unusable("only plain HTTP is supported; omit https://");
    }
    let rest = url.strip_prefix("http://").unwrap_or(url);
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = host.split(':').next().unwrap_or_default();
    match (host.contains('.'), path) {
        (false, _) => {
            unusable("expected a host name with a dot, or a trace ID of 32 hexadecimal digits")
        }
        (true, "") => Ok((host, "/")),
        (true, path) => Ok((host, path.split('#').next().unwrap_or(path))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_understood_as_people_type_them() {
        for (url, expected) in [
            ("photos.test", ("photos.test", "/")),
            ("http://photos.test:8080/a?b=/c#d", ("photos.test", "/a?b=/c")),
        ] {
            assert_eq!(parts(url).unwrap(), expected);
        }
        for wrong in ["", "photos", "/photos", "https://photos.test/", "4bf92f3577b34da6"] {
            assert_eq!(parts(wrong).unwrap_err().code, Code::Usage, "{wrong}");
        }
    }
}
