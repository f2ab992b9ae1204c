//! Join tokens.

use rung_api::endpoints::{CreateToken, ListTokens, RevokeToken};
use rung_api::{Token, TokenRequest};

use crate::args::TokenCommand;
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble, now_ms};
use crate::render::table::Table;
use crate::render::text::counted;
use crate::render::time;

pub async fn run(screen: &Screen, client: &Client, command: TokenCommand) -> Result<Exit, Trouble> {
    match command {
        TokenCommand::Create { ttl, uses } => {
            let request = TokenRequest {
                ttl_s: ttl.as_secs().max(1),
                uses,
                requested_by: mutation::requested_by(),
            };
            let created = client.call(CreateToken, &request).await?;
            // Nothing but the token, so that it can be written to a file.
            screen.show(
                &created,
                |created| vec![created.token.clone()],
                |created| format!("{}\n", created.token),
            );
            let (id, life) = (&created.id, time::until(created.expires_ms, now_ms()));
            screen.note(&format!(
                "token {id}: {}, expires in {life}, not shown again",
                counted(uses, "use")
            ));
        }
        TokenCommand::Ls => {
            let tokens = client.fetch(ListTokens).await?;
            screen.show(
                &tokens,
                |tokens| tokens.iter().map(|token| token.id.clone()).collect(),
                |tokens| screen.table(&table(tokens, now_ms())),
            );
        }
        TokenCommand::Revoke { id } => {
            let token = client.call(RevokeToken::new(&id), &()).await?;
            screen.show(
                &token,
                |token| vec![token.id.clone()],
                |token| format!("token {} is revoked\n", token.id),
            );
        }
    }
    Ok(Exit::Done)
}

fn table(tokens: &[Token], now_ms: u64) -> Table {
    let mut table = Table::new(&["ID", "USES LEFT", "EXPIRES IN", "CREATED BY"]);
    for token in tokens {
        table.row(vec![
            token.id.as_str().into(),
            token.uses_left.to_string().into(),
            time::until(token.expires_ms, now_ms).into(),
            token.created_by.as_str().into(),
        ]);
    }
    table
}
