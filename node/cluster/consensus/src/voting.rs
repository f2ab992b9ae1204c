//! Responds to vote and pre-vote requests, and decides when openraft's leader lease does not apply.
//!
//! That lease only protects a working leader from disruption. Reads rely on [`crate::lease`]
//! instead, whose promises are enforced when a vote is saved.

use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};

use crate::group::Group;
use crate::message::{Answer, Ballot};
use crate::raft_types::{RaftVote, Types, log_id, position};
use crate::status::Position;

impl Group {
    pub(crate) async fn answer_vote(
        &self,
        ballot: Ballot,
        last: Option<Position>,
        is_transfer: bool,
    ) -> Result<Answer, RaftError<Types>> {
        let mut request = VoteRequest::new(ballot.into(), last.map(log_id));
        if is_transfer {
            self.0.log.promise().release(ballot.term.saturating_sub(1));
        }
        if is_transfer || !self.has_heard_leader() {
            let vote = self.0.raft.with_raft_state(|state| *state.vote_ref()).await?;
            // openraft expects the vote of the leader that authorized a transfer, but the request
            // has only a flag. The target campaigns in the term after that leader's, so the leader
            // of any earlier term has authorized it or been replaced. A later one keeps its lease,
            // also if this replica begins to follow it now: openraft compares the votes again.
            let overrides_lease = is_transfer || self.is_startup_lease(&vote);
            request.leadership_transfer_from =
                (overrides_lease && vote.leader_id.term < ballot.term).then_some(vote);
        }
        Ok(vote_answer(&self.0.raft.vote(request).await?))
    }

    pub(crate) async fn answer_pre_vote(
        &self,
        ballot: Ballot,
        last: Option<Position>,
    ) -> Result<Answer, RaftError<Types>> {
        let last = last.map(log_id);
        let mut response = self.0.raft.pre_vote(VoteRequest::new(ballot.into(), last)).await?;
        // A pre-vote changes no state, so its other two conditions can be evaluated here.
        response.vote_granted |= self.is_startup_lease(&response.vote)
            && response.vote.leader_id.term < ballot.term
            && response.last_log_id <= last;
        if response.last_log_id > last && self.has_late_followers() {
            self.campaign_instead(ballot, &response).await?;
        }
        Ok(vote_answer(&response))
    }

    /// A late follower cannot win an election. If only its short log has cost it this pre-vote, this
    /// replica campaigns now, instead of after its own timeout.
    async fn campaign_instead(
        &self,
        ballot: Ballot,
        refusal: &VoteResponse<Types>,
    ) -> Result<(), RaftError<Types>> {
        let inner = &*self.0;
        let may_campaign = refusal.vote.committed
            && self.silent_leader().is_some()
            && !inner.returning.is_true()
            && !inner.log.promise().is_active()
            && !inner.log.is_leaving(refusal.vote.leader_id.term);
        let with_own_log = VoteRequest::new(ballot.into(), refusal.last_log_id);
        if may_campaign && inner.raft.pre_vote(with_own_log).await?.vote_granted {
            inner.raft.trigger().elect(true).await?;
        }
        Ok(())
    }

    fn has_heard_leader(&self) -> bool {
        self.0.heard.lock().is_some()
    }

    /// Whether a lease on this replica's `vote` can only be the one that openraft assumes when a
    /// follower starts. Honoring it would delay the first election after a cluster restart.
    fn is_startup_lease(&self, vote: &RaftVote) -> bool {
        vote.committed && vote.leader_id.voted_for != self.0.node.0 && !self.has_heard_leader()
    }
}

fn vote_answer(response: &VoteResponse<Types>) -> Answer {
    Answer::Vote {
        ballot: (&response.vote).into(),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(position),
    }
}
