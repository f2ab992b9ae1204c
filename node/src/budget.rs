//! The actor that enforces the memory and task budget of the node's apps and databases.

use std::sync::Arc;
use std::time::Duration;

use rung_cgroups::{Cgroups, Guard};
use rung_host::Host;
use rung_host::machine::limits::usable_memory;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};

/// Sets the budget and returns its actor. Call it before the node starts any process.
pub fn start(host: &Arc<Host>) -> ChildSpec {
    let configured = host.settings.limits.app_memory_bytes;
    let budget = rung_sched::blocking(|| Cgroups::get().set_budget(usable_memory(), configured));
    let host = Arc::clone(host);
    ChildSpec::actor("budget", move |cx| {
        let timer = cx.timer(|| Poll);
        timer.set(Duration::ZERO);
        BudgetActor { guard: Some(Guard::new(host.name(), budget)), host: Arc::clone(&host), timer }
    })
}

struct Poll;

struct BudgetActor {
    /// `None` while a blocking thread polls it.
    guard: Option<Guard>,
    host: Arc<Host>,
    timer: Timer,
}

impl Actor for BudgetActor {
    type Message = Poll;

    async fn handle(&mut self, _: Poll, _: &Context<Poll>) -> TaskResult {
        let Some(mut guard) = self.guard.take() else { return Ok(()) };
        let (delay, guard) = tokio::task::spawn_blocking(move || (guard.poll(), guard)).await?;
        self.host.budget_status.send_replace(guard.status());
        self.guard = Some(guard);
        self.timer.set(delay);
        Ok(())
    }
}
