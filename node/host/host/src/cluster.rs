//! Communication with other nodes: the protocol, the control state, soft state and bundles.

pub mod access;
pub mod bundles;
pub mod clocks;
pub mod control;
pub mod control_machine;
pub mod follow;
pub mod observe;
pub mod protocol;
pub mod site_url;
pub mod soft_state;
pub mod streams;
