//! The cgroups of one start of an app, with the BPF programs that are attached to them.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::bind_hook::{self, HookError};

#[derive(Clone, Serialize, Deserialize, Default, Debug)]
pub struct Groups {
    #[serde(flatten)]
    cgroups: rung_cgroups::Groups,
    #[serde(skip)]
    hook_error: Option<Arc<HookError>>,
}

impl Deref for Groups {
    type Target = rung_cgroups::Groups;

    fn deref(&self) -> &Self::Target {
        &self.cgroups
    }
}

impl Groups {
    pub fn new(cgroups: rung_cgroups::Groups) -> Self {
        Self { cgroups, hook_error: None }
    }

    /// Attaches the [`bind_hook`]. Most apps do not need it, so a failure is only recorded.
    pub fn redirect_listeners(&mut self, target: SocketAddr, fixed_port: Option<u16>) {
        self.hook_error = bind_hook::attach(self.unified(), target, fixed_port).err().map(Arc::new);
    }

    /// Why [`Groups::redirect_listeners`] failed.
    pub fn hook_error(&self) -> Option<&HookError> {
        self.hook_error.as_deref()
    }
}
