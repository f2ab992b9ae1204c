//! Commands about apps that are restored from a backup.

use rung_proto::Failure;

use super::{Attempt, replay};
use crate::state::AppRecord;
use crate::state::restore::RestoredApp;

impl Attempt<'_> {
    pub(super) fn set_paused(&mut self, name: &str, paused: bool) -> Result<(), Failure> {
        let mut app = self.app(name)?;
        app.paused = paused;
        app.restoring &= paused;
        self.skip_due_cron_jobs(&mut app);
        self.put_app(app);
        Ok(())
    }

    pub(super) fn stop_for_restore(&mut self, name: &str) -> Result<(), Failure> {
        let app = self.app(name)?;
        self.cancel_runs(|run| run.app == name);
        self.put_app(AppRecord { restoring: true, ..app });
        Ok(())
    }

    pub(super) fn empty_cache(&mut self, name: &str) -> Result<(), Failure> {
        let app = self.app(name)?;
        self.put_app(AppRecord { cache_epoch: Some(self.index), ..app });
        Ok(())
    }

    pub(super) fn put_restored_app(&mut self, restored: &RestoredApp) -> Result<(), Failure> {
        let name = &restored.name;
        // Another app may have taken a domain while the data was restored.
        if let Some(release) = restored.current.and_then(|number| restored.releases.get(&number)) {
            let (state, manifest) = (&self.machine.state, &release.manifest);
            let mut domains = manifest.domains();
            domains.try_for_each(|it| state.refuse_taken_domain(name, it, manifest.paths()))?;
            state.refuse_bucket_host_conflicts(name, manifest)?;
        }
        let mut app = self.app_or_new(name)?;
        if app.releases.is_empty() && self.machine.state.format >= replay::RELEASE_HISTORY {
            app.history.clone_from(&restored.history);
        }
        app.releases.extend(restored.releases.clone());
        app.last_release = app.last_release.max(restored.last_release).max(app.next_release() - 1);
        (app.paused, app.restoring) = (restored.paused, false);
        app.maintenance |= restored.maintenance;
        app.blocked.extend(&restored.blocked);
        app.domains.extend(restored.domains.iter().cloned());
        self.put_app(app);
        let Some(current) = restored.current else { return Ok(()) };
        self.set_current(name, current)?;
        let mut app = self.app(name)?;
        (app.web, app.web_scale) = (restored.web, restored.web_scale);
        app.workers.extend(restored.workers.clone());
        self.skip_due_cron_jobs(&mut app);
        self.put_app(app);
        Ok(())
    }

    /// Cron jobs do not catch up with the times at which they were paused.
    fn skip_due_cron_jobs(&self, app: &mut AppRecord) {
        for job in app.cron.values_mut() {
            job.handled_ms = job.handled_ms.max(self.proposal.at_ms);
        }
    }
}
