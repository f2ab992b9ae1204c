//! Domains and their records.

mod check;
mod import;

use rung_api::endpoints::{GetZoneFile, ListZones, ReadDnsText};
use rung_api::{Change, DnsChange, DnsRead, DnsText, DnsZone};
use rung_proto::{Code, Failure};

use crate::args::DnsCommand;
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::dns;

pub async fn run(screen: &Screen, client: &Client, command: DnsCommand) -> Result<Exit, Trouble> {
    let (change, options) = match command {
        DnsCommand::Ls { domain } => {
            let mut zones = client.fetch(ListZones).await?;
            if let Some(domain) = &domain {
                zones = vec![find(zones, domain)?];
            }
            let names =
                |zones: &Vec<DnsZone>| zones.iter().map(|zone| zone.domain.clone()).collect();
            screen.show(&zones, names, |zones| match domain {
                Some(_) => screen.table(&dns::records(zones)),
                None => screen.table(&dns::domains(zones)),
            });
            return Ok(Exit::Done);
        }
        DnsCommand::Secondary(command) => {
            return super::secondaries::run(screen, client, command).await;
        }
        DnsCommand::Export { domain } => {
            let file = client.fetch(GetZoneFile::new(&domain)).await?;
            screen.show(&file, |_| vec![domain.clone()], String::clone);
            return Ok(Exit::Done);
        }
        DnsCommand::Check { domain, resolver, offline } => {
            return check::run(screen, client, &domain, resolver, offline).await;
        }
        DnsCommand::Import(args) => return import::run(screen, client, args).await,
        DnsCommand::Set { name, kind, records: data, ttl, options } => {
            let read = ask(client, &DnsText::Record { name, kind, ttl, data }).await?;
            (Change::Dns { domain: read.domain, change: DnsChange::Set(read.records) }, options)
        }
        DnsCommand::Confirm { options } => (Change::ConfirmNameServers, options),
        DnsCommand::Rm { name, kind, options } => {
            let kind = kind.map(|kind| kind.to_ascii_uppercase());
            let read = ask(client, &DnsText::Name { name, kind: kind.clone() }).await?;
            let change = DnsChange::Remove { name: read.name, kind };
            (Change::Dns { domain: read.domain, change }, options)
        }
    };
    mutation::run_single_write(screen, client, change, &options, Vec::new()).await
}

/// Has a node read what was written; nothing is changed by that.
async fn ask(client: &Client, text: &DnsText) -> Result<DnsRead, Failure> {
    client.call(ReadDnsText, text).await
}

fn find(zones: Vec<DnsZone>, domain: &str) -> Result<DnsZone, Failure> {
    let wanted = domain.trim_end_matches('.').to_ascii_lowercase();
    let known: Vec<String> = zones.iter().map(|zone| zone.domain.clone()).collect();
    zones.into_iter().find(|zone| zone.domain == wanted).ok_or_else(|| {
        let why = match known.is_empty() {
            true => "the cluster has no domains yet".to_owned(),
            false => format!("the domains are {}", known.join(", ")),
        };
        Failure::new(Code::NotFound, format!("there is no domain {wanted}")).because(why)
    })
}
