//! The sender of a request, and the checks of its rights that depend on the request's body.

use rung_api::endpoints::RestoreApp;
use rung_api::endpoints::{BackupApi, DbApi};
use rung_api::{ChangeRequest, Operator};
use rung_proto::{Failure, Role};

use crate::access::{self, Right};
use crate::backend::RoleRequest;
use crate::{peer, respond};

pub enum Caller {
    /// A user on the Unix socket, by name.
    Local(String),
    Remote(Operator),
}

impl Caller {
    /// The name for the audit log: the proven identity, followed by the user that the client
    /// claims to act for.
    pub fn requester(&self, claimed: &str) -> String {
        match self {
            Self::Local(user) => peer::requester(user, claimed),
            Self::Remote(operator) => {
                peer::requester(&format!("operator {}", operator.name), claimed)
            }
        }
    }

    pub fn require(&self, right: Right<'_>) -> Result<(), Failure> {
        match self {
            Self::Local(_) => Ok(()),
            Self::Remote(operator) => right.check(operator),
        }
    }

    /// Checks a change, and replaces what the client has claimed about itself.
    pub fn admit_change(&self, mut request: ChangeRequest) -> Result<ChangeRequest, Failure> {
        self.require(access::of_change(&request.change))?;
        request.requested_by = self.requester(&request.requested_by);
        request.token_hash = match self {
            Self::Local(_) => None,
            Self::Remote(operator) => Some(operator.token_hash),
        };
        Ok(request)
    }

    /// The same for the requests to roles whose bodies name a path or a user.
    pub fn admit_role_request(
        &self,
        role: Role,
        request: RoleRequest,
    ) -> Result<RoleRequest, Failure> {
        if matches!(self, Self::Local(_)) {
            return Ok(request);
        }
        match (request.find(role), request.find(role)) {
            (Some(DbApi::BackUpDatabase(it)), _) if request.body(&it)?.path.is_some() => {
                self.require(Right::Local)?;
            }
            (_, Some(BackupApi::ClaimBackupTarget(it))) => {
                self.require(access::of_backup_target(&request.body(&it)?.target))?;
            }
            (_, Some(BackupApi::RestoreApp(_) | BackupApi::ForkDatabase(_))) => {
                let mut restore = request.body(&RestoreApp)?;
                restore.requested_by = self.requester(&restore.requested_by);
                let body = respond::json_line(&restore).into();
                return Ok(RoleRequest { body, ..request.clone() });
            }
            _ => {}
        }
        Ok(request)
    }
}
