//! Looks at jobs that wait.

use super::Leader;
use crate::job::Job;
use crate::link::{Answer, Message, Refusal, Waiting};
use crate::session::SessionId;

/// So much of a body is shown.
const SHOWN: usize = 4 << 10;
/// No answer has more jobs, or more bytes if it has several.
const JOBS: usize = 100;
const BYTES: usize = 1 << 20;

impl Leader {
    pub(super) fn peek(
        &mut self,
        id: SessionId,
        name: &str,
        most: usize,
    ) -> Result<Answer, Refusal> {
        let number = self.own_queue(id, name)?;
        let queue = self.queues.get(&number);
        let mut bytes = 0;
        let jobs = queue.into_iter().flat_map(|queue| queue.window.iter());
        let jobs = jobs.map(|job| waiting(job)).take(most.min(JOBS)).take_while(|job| {
            let fits = bytes < BYTES;
            bytes += job.message.body.len() + job.message.properties.len();
            fits
        });
        Ok(Answer::Jobs { jobs: jobs.collect() })
    }
}

fn waiting(job: &Job) -> Waiting {
    let body = &job.message.body;
    let message = Message { body: body.slice(..body.len().min(SHOWN)), ..job.message.clone() };
    Waiting { at: job.at, returns: job.returns, size: body.len() as u64, message }
}
