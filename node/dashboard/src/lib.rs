//! The files of the dashboard, which `rungd` and `ctl dashboard` serve to browsers.
