//! How to start a supervised child.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rung_proto::Role;
use tokio::runtime::Handle;

use crate::actor::{Actor, Context, Shutdown, Start, TaskResult, starter};
use crate::inbox::{Entrance, Inbox};
use crate::restart::{Restart, RestartPolicy};

/// The capacity shown for an actor that only receives messages from its own sources.
const DEFAULT_CAPACITY: usize = 16;

/// The name, constructor and restart policy of a child.
///
/// An actor that exists once is named for its job (`leader`). One that exists for each resource
/// is named `KIND:RESOURCE` (`broker:shop`). Names contain no `/`.
#[derive(Clone)]
pub struct ChildSpec {
    pub(super) name: String,
    pub(super) role: Option<Role>,
    pub(super) policy: RestartPolicy,
    pub(super) runtime: Option<Handle>,
    pub(super) entrance: Arc<Entrance>,
    pub(super) start: Start,
}

impl ChildSpec {
    /// An actor that receives messages only from the sources it sets up. `create` runs for each
    /// start.
    pub fn actor<A: Actor>(
        name: impl Into<String>,
        create: impl Fn(&Context<A::Message>) -> A + Send + Sync + 'static,
    ) -> Self {
        Self::new(name.into(), Entrance::new(DEFAULT_CAPACITY), starter(create))
    }

    /// An actor that others reach through `inbox`. `create` runs for each start.
    pub fn actor_with_inbox<A: Actor>(
        name: impl Into<String>,
        inbox: &Inbox<A::Message>,
        create: impl Fn(&Context<A::Message>) -> A + Send + Sync + 'static,
    ) -> Self {
        Self::new(name.into(), inbox.entrance(), starter(create))
    }

    /// A supervised task, for work without state of its own, such as a listener. It must return
    /// soon after its [`Shutdown`] is requested.
    pub fn task<F>(
        name: impl Into<String>,
        run: impl Fn(Shutdown) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = TaskResult> + Send + 'static,
    {
        Self::boxed_task(name.into(), Box::new(move |shutdown| run(shutdown).boxed()))
    }

    /// An actor that only supervises `children`. It crashes when one of them keeps crashing.
    pub fn group(name: impl Into<String>, children: Vec<ChildSpec>) -> Self {
        Self::actor(name, move |cx| {
            children.iter().for_each(|child| cx.child(child.clone()).keep());
            Group
        })
        .with_long_window()
    }

    fn boxed_task(name: String, run: RunTask) -> Self {
        let start = starter(move |cx| SupervisedTask(Some(run(cx.shutdown()))));
        Self::new(name, Entrance::new(0), start)
    }

    fn new(name: String, entrance: Arc<Entrance>, start: Start) -> Self {
        Self { name, role: None, policy: RestartPolicy::default(), runtime: None, entrance, start }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The role that was set by [`ChildSpec::role`].
    pub fn served_role(&self) -> Option<Role> {
        self.role
    }

    /// The role that the child serves. The default is its parent's.
    #[must_use]
    pub fn role(mut self, role: Role) -> Self {
        self.role = Some(role);
        self
    }

    /// Replaces [`RestartPolicy::default`].
    #[must_use]
    pub fn policy(mut self, policy: RestartPolicy) -> Self {
        self.policy = policy;
        self
    }

    /// Restarts the child after a crash, but not after it has finished.
    #[must_use]
    pub fn transient(mut self) -> Self {
        self.policy.restart = Restart::OnFailure;
        self
    }

    /// Restarts the child however often it crashes, at the longest backoff. Use it for a
    /// resource whose failure must not take its siblings down.
    #[must_use]
    pub fn never_give_up(mut self) -> Self {
        self.policy.intensity = u32::MAX;
        self
    }

    /// Counts crashes over ten minutes rather than one. Use it for an actor with children: each
    /// of its crashes may stand for a whole series of a child's.
    #[must_use]
    pub fn with_long_window(mut self) -> Self {
        self.policy.window = Duration::from_secs(600);
        self
    }

    /// Runs the child on another runtime than its supervisor's.
    #[must_use]
    pub fn on(mut self, runtime: Handle) -> Self {
        self.runtime = Some(runtime);
        self
    }
}

struct Group;

impl Actor for Group {
    type Message = Infallible;

    async fn handle(&mut self, message: Infallible, _: &Context<Infallible>) -> TaskResult {
        match message {}
    }
}

type RunTask = Box<dyn Fn(Shutdown) -> BoxFuture<'static, TaskResult> + Send + Sync>;

/// An actor without messages that finishes when its future does.
struct SupervisedTask(Option<BoxFuture<'static, TaskResult>>);

impl Actor for SupervisedTask {
    type Message = Infallible;

    async fn started(&mut self, cx: &Context<Infallible>) -> TaskResult {
        if let Some(task) = self.0.take() {
            task.await?;
        }
        cx.finish();
        Ok(())
    }

    async fn handle(&mut self, message: Infallible, _: &Context<Infallible>) -> TaskResult {
        match message {}
    }
}
