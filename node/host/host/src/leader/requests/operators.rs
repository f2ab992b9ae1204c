//! The leader's check of remote operators. It has the latest state, and it knows the app of a
//! bundle or an operation, which the node that received the request may not.

use rung_admin::access::{self, Right};
use rung_api::{Change, ChangeRequest, Operator, OperatorRole, Purge};
use rung_control_plane::queries::operators::{forbidden_domain, may_add_domain};
use rung_control_plane::queries::sandbox;
use rung_control_plane::state::ACCESS_NOTE;
use rung_control_plane::state::customer_domains::normalized;
use rung_control_plane::{Command, State};
use rung_proto::{Code, Digest, Failure};

use super::LeaderRequests;
use crate::cluster::control::ProposeFailure;
use crate::cluster::protocol::LeaderAnswer;
use crate::machine::clock::now_ms;

impl LeaderRequests {
    /// Checks a change against the state from which it is planned. It commits only in that state,
    /// so no change follows the revocation of its token in the log.
    pub(super) async fn authorize(
        &self,
        request: &ChangeRequest,
        state: &State,
    ) -> Result<(), Failure> {
        let Some(token_hash) = request.token_hash else { return Ok(()) };
        let operator = state.authenticate(token_hash, now_ms())?;
        let right = access::of_change(&request.change);
        right.check(operator)?;
        sandbox::authorize(operator, &request.change, state)?;
        if let Change::RemoveAppAndData { app, .. } = &request.change
            && state.apps.get(app).map_or(state.has_data(app), |it| it.expires_ms.is_none())
        {
            let why = format!("a deployer can remove only previews, and {app} has no expiry");
            return Right::Admin.check(operator).map_err(|failure| failure.because(why));
        }
        if let Change::SetDomains { domains, on: true, .. } = &request.change
            && operator.grant.role != OperatorRole::Admin
            && let Some(domain) =
                domains.iter().find(|it| !may_add_domain(&operator.grant, &normalized(it), state))
        {
            return Err(Failure::new(
                Code::Forbidden,
                format!("{} may not add the domain {domain:?}", operator.name),
            )
            .because("the token does not cover it, or an app has it by a wildcard")
            .next("have an admin add it, or issue a token with --domain or --any-domain"));
        }
        if right != Right::AnyApp || operator.grant.role == OperatorRole::Admin {
            return Ok(());
        }
        match &request.change {
            Change::Deploy { bundle } | Change::DeployWithEnv { bundle, .. } => {
                self.authorize_deploy(operator, *bundle, state).await
            }
            Change::CancelOperation { id } => {
                state.app_of_operation(*id).map_or(Right::Admin, Right::Operate).check(operator)
            }
            // The planner chooses the only app, and refuses if there are several.
            Change::ScaleWeb { .. } | Change::ScaleProcesses { .. } => {
                let all =
                    state.deployed_apps().try_for_each(|app| Right::Operate(app).check(operator));
                all.map_err(|failure| failure.next("name your app with --app"))
            }
            Change::Purge { purge: Purge::Url { host, .. } } => {
                let mut own =
                    state.apps.values().filter(|app| operator.grant.covers_app(&app.name));
                match own.any(|app| app.domains.contains(host) || app.site_hosts().contains(host)) {
                    true => Ok(()),
                    false => Right::Admin.check(operator),
                }
            }
            _ => Right::Admin.check(operator),
        }
    }

    async fn authorize_deploy(
        &self,
        operator: &Operator,
        bundle: Digest,
        state: &State,
    ) -> Result<(), Failure> {
        let (manifest, _) = self.bundles.manifest(bundle).await?;
        Right::Operate(&manifest.name).check(operator)?;
        sandbox::authorize_release(operator, &manifest)?;
        rung_control_plane::queries::services::authorize(operator, &manifest, state)?;
        rung_control_plane::queries::attachments::authorize(operator, &manifest, state)?;
        let Some(domain) = forbidden_domain(&operator.grant, &manifest, state) else {
            return Ok(());
        };
        let what =
            format!("{} may not add the domain {domain} to {}", operator.name, manifest.name);
        Err(Failure::new(Code::Forbidden, what)
            .because("a new domain, or new paths on a shared host, needs an admin's consent")
            .next(format!("have an admin deploy it once, or issue a token with --domain {domain}")))
    }

    pub(super) async fn record_access(
        &self,
        token_hash: Digest,
        action: String,
    ) -> Result<LeaderAnswer, ProposeFailure> {
        self.barrier().await?;
        let state = self.control.state();
        let operator = state.authenticate(token_hash, now_ms()).map_err(ProposeFailure::Refused)?;
        let kind = ACCESS_NOTE.to_owned();
        let note = Command::Note { kind, message: action, node: None, app: None };
        self.control.propose(note, &format!("operator {}", operator.name), None).await?;
        Ok(LeaderAnswer::Index(self.control.state().index))
    }

    pub(super) async fn position(&self) -> Result<LeaderAnswer, ProposeFailure> {
        self.barrier().await?;
        let state = self.control.state();
        Ok(LeaderAnswer::Position { generation: state.generation, index: state.index })
    }
}
