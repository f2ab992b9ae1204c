//! Whole applications, unmodified.

mod mediawiki;
mod photos;
mod pretix;
mod python_app;
mod unleash;
mod wagtail;
