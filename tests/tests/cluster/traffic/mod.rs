//! DNS, TLS, load balancers and the CDN.

mod cdn;
mod certificates;
mod crowds;
mod geo_dns;
mod https;
mod name_server;
mod nat;
mod proxying;
mod routes;
