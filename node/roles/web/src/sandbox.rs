//! What this node can isolate, and the filters on the listeners of private services.

use std::io;
use std::os::fd::BorrowedFd;

use rung_isolation::restrict_listener;

use crate::WebRole;

impl WebRole {
    /// Why this node cannot enforce all of `sandbox = true`.
    pub fn sandbox_error(&self) -> Option<String> {
        self.shared.isolator.sandbox_error()
    }

    /// Whether this node can isolate ports, including those of private services.
    pub fn isolates_ports(&self) -> bool {
        self.shared.isolator.isolates_ports()
    }

    /// Closes a socket to all apps.
    ///
    /// # Errors
    /// When the kernel refuses the filter.
    pub fn exclude_apps(socket: BorrowedFd<'_>) -> io::Result<()> {
        rung_sched::blocking(|| restrict_listener(socket, &[], true))
    }

    /// Opens the listener of a private service to its callers. Other apps reach it only if they
    /// have no sandbox and the service is not restricted. Established connections keep their filter.
    ///
    /// # Errors
    /// When a caller has no user, or the kernel refuses the filter.
    pub async fn admit_callers(
        &self,
        listener: BorrowedFd<'_>,
        callers: &[String],
        is_restricted: bool,
    ) -> io::Result<()> {
        let mut users = Vec::new();
        for app in callers {
            let user = self.shared.user_of(app).await.map_err(io::Error::other)?;
            users.extend(user.map(|(uid, _)| uid));
        }
        rung_sched::blocking(|| restrict_listener(listener, &users, is_restricted))
    }
}
