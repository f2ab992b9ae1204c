//! Publishes the sessions on this node that others wait for, so that every node's status has them.

use std::sync::Arc;
use std::time::Duration;

use rung_postgres_replicas::statements;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};

use crate::DbRole;

const INTERVAL: Duration = Duration::from_secs(1);
const MAX_STATEMENT_BYTES: usize = 300;

pub fn spec(role: &Arc<DbRole>) -> ChildSpec {
    let role = Arc::clone(role);
    let create = move |cx: &Context<()>| {
        cx.every(INTERVAL, || ());
        Blockers(Arc::clone(&role))
    };
    ChildSpec::actor("blockers", create).never_give_up()
}

struct Blockers(Arc<DbRole>);

impl Actor for Blockers {
    type Message = ();
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, (): (), _: &Context<()>) -> TaskResult {
        let DbRole { host, port, postgres, .. } = &*self.0;
        let mut sessions = Vec::new();
        sessions.extend(port.server().iter().flat_map(|it| it.embedded.activity.sessions()));
        sessions.extend(Box::pin(statements::contended_sessions(postgres)).await);
        sessions.retain(|it| it.blocked > 0);
        // Soft state goes to every node, so it has only the worst blocker of each database.
        sessions.sort_by(|a, b| a.database.cmp(&b.database).then(b.blocked.cmp(&a.blocked)));
        sessions.dedup_by(|a, b| a.database == b.database);
        for session in &mut sessions {
            for text in session.locked_by.iter_mut().chain([&mut session.text]) {
                text.truncate(text.floor_char_boundary(MAX_STATEMENT_BYTES));
            }
        }
        if host.soft.mine().blockers != sessions {
            host.soft.update(|mine| mine.blockers = sessions);
        }
        Ok(())
    }
}
