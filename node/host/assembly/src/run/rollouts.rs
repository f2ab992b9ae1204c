//! The actor that judges watched releases by the access logs. It acts only on the leader, and
//! keeps no state, so a new leader continues a watch.

use std::time::Duration;

use futures_util::future::{join, join_all};
use rung_api::{LogMatch, LogSearch, RouteOrder};
use rung_control_plane::decisions::rollout::{self, Verdict, Watching};
use rung_control_plane::{Command, State};
use rung_host::leader::propose;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};

use crate::inspect::log_search;
use crate::node::Node;

/// Load balancers write their logs at the same interval.
const INTERVAL: Duration = Duration::from_millis(500);
/// Of a busy app, only the newest requests are read.
const MAX_REQUESTS: u32 = 2_000;
const SHOWN_ROUTES: usize = 5;
const SEARCHED_LINES: u32 = 200;
const SHOWN_LINES: usize = 12;
const MAX_LINE_CHARS: usize = 300;

enum Message {
    StateChanged,
    Judge,
}

struct Rollouts {
    node: Node,
    timer: Timer,
}

pub(crate) fn spec(node: &Node) -> ChildSpec {
    let node = node.clone();
    ChildSpec::actor("rollouts", move |cx| {
        cx.watch(node.host.control.watch_state(), || Message::StateChanged);
        cx.notify(Message::StateChanged);
        Rollouts { node: node.clone(), timer: cx.timer(|| Message::Judge) }
    })
}

impl Actor for Rollouts {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        let state = self.node.host.control.state();
        if rollout::watching(&state).next().is_none() {
            return Ok(());
        }
        match message {
            Message::StateChanged => self.timer.set_at_most(Duration::ZERO),
            Message::Judge => {
                if self.node.host.control.led_group().is_some() {
                    join_all(rollout::watching(&state).map(|it| judge(&self.node, it, &state)))
                        .await;
                }
                self.timer.set(INTERVAL);
            }
        }
        Ok(())
    }
}

async fn judge(node: &Node, watching: Watching<'_>, state: &State) {
    let app = Some(watching.watch.app.clone());
    let requests = |since_ms, until_ms| {
        let (app, since_ms) = (app.clone(), Some(since_ms));
        search(
            node,
            LogSearch {
                app,
                requests: true,
                overdue: true,
                lines: MAX_REQUESTS,
                since_ms,
                until_ms,
                ..LogSearch::default()
            },
        )
    };
    let (since_ms, until_ms) = watching.baseline_ms();
    let baseline = requests(since_ms, Some(until_ms));
    // A node that does not respond delays the search, so ages count from its start.
    let view = node.host.view();
    let searched = join(requests(watching.since_ms(), None), baseline).await;
    // A failed search is repeated until the watch times out.
    let (Some(mut recent), baseline) = searched else { return };
    let baseline = baseline.unwrap_or_default();
    let update = match watching.judge(&recent, &baseline, state, &view) {
        Verdict::Undecided => return,
        Verdict::Update(update) => update,
        Verdict::Worse(comparison) => {
            let is_new = |line: &LogMatch| watching.new_instance(line.instance, state).is_some();
            let since_ms = Some(watching.operation.created_ms);
            let mut output = search(
                node,
                LogSearch { app, lines: SEARCHED_LINES, since_ms, ..LogSearch::default() },
            )
            .await
            .unwrap_or_default();
            output.retain(is_new);
            recent.retain(is_new);
            watching.reject(&comparison, &failing_routes(&recent), &last_lines(&output), state)
        }
    };
    let (id, update) = (watching.operation.id, Box::new(update));
    propose(&node.host.control, Command::AdvanceOperation { id, update }, None).await;
}

/// Returns `None` if the search fails, so that a busy cluster does not look like an idle app.
async fn search(node: &Node, wanted: LogSearch) -> Option<Vec<LogMatch>> {
    let result = log_search::collect(node, wanted.clone()).await;
    let result = result.inspect_err(|failure| tracing::warn!(%failure, "cannot watch a release"));
    let (lines, gaps) = result.ok()?;
    let is_unknown =
        lines.is_empty() && gaps.iter().any(|gap| log_search::is_transient(node, &wanted, gap));
    (!is_unknown).then_some(lines)
}

fn failing_routes(requests: &[LogMatch]) -> String {
    let routes = rung_logs::summarize(requests, RouteOrder::Errors).routes;
    let failing = routes.iter().filter(|route| route.errors > 0).take(SHOWN_ROUTES);
    let shown =
        failing.map(|it| format!("{} {}: {} of {}", it.method, it.route, it.errors, it.requests));
    Vec::from_iter(shown).join(", ")
}

fn last_lines(output: &[LogMatch]) -> String {
    let last = &output[output.len().saturating_sub(SHOWN_LINES)..];
    // A line is omitted rather than cut, because the masking of secrets needs them whole.
    let short = last.iter().filter(|it| it.line.chars().count() <= MAX_LINE_CHARS);
    Vec::from_iter(short.map(|it| format!("  {}", it.line))).join("\n")
}
