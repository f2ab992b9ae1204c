//! `ctl capacity`.

use rung_api::TierCapacity;
use rung_api::endpoints::GetCapacity;

use crate::client::Client;
use crate::output::{Exit, Screen, Trouble};
use crate::render::table::{Cell, Table, Tone};
use crate::render::text::{clean, percent};

pub async fn run(screen: &Screen, client: &Client) -> Result<Exit, Trouble> {
    let tiers = client.fetch(GetCapacity).await?;
    let names = tiers.iter().map(|it| it.tier.clone()).collect();
    screen.show(&tiers, |_| names, |tiers| report(screen, tiers));
    Ok(Exit::Done)
}

fn report(screen: &Screen, tiers: &[TierCapacity]) -> String {
    let mut table =
        Table::new(&["TIER", "NODES", "CPU", "MEMORY", "DISK", "HEADROOM", "BOTTLENECK"]);
    let mut advice =
        "Headroom is the free share after the loss of the tier's largest node.\n".to_owned();
    if tiers.iter().any(|it| it.nodes == 1) {
        advice += "* The tier has one node, so this is the share that is free now.\n";
    }
    advice += "\nTo add capacity, starting with the first bottleneck:\n";
    for it in tiers {
        let tone = if it.headroom < 0.2 { Tone::Warning } else { Tone::Good };
        let mark = if it.nodes == 1 { "*" } else { "" };
        table.row(vec![
            it.tier.clone().into(),
            it.nodes.to_string().into(),
            percent(it.cpu).into(),
            percent(it.memory).into(),
            it.disk.map_or("-".to_owned(), percent).into(),
            Cell::toned(format!("{}%{mark}", (it.headroom * 100.0).round() as i64), tone),
            it.bottleneck.clone().into(),
        ]);
        advice += &format!("  {:<6}  {}\n", clean(&it.tier), clean(&it.next));
    }
    advice += "After adding nodes, `ctl grow` widens all tiers at once.\n";
    format!("{}\n{advice}", screen.table(&table))
}
