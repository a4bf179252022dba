//! `mesh token create|generate|list|revoke`.

use admin_protocol::Request;
use anyhow::Result;
use api_json::{Value, json};
use clap::Subcommand;
use cli_common::text::{Output, age, protect_output, table};
use join_token::{BootstrapToken, Token};
use membership_types::token::{NEVER_EXPIRES, TokenRecord};

use crate::args::ClusterArgs;
use crate::target::Target;

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a join token and print the `mesh join` command for a new node
    Create {
        /// How long the token is valid, such as 30m, 24h or 7d
        #[arg(long, default_value = "24h", value_parser = cli_common::text::seconds)]
        ttl: i64,
        /// Allow only one node to join with this token
        #[arg(long)]
        once: bool,
        /// Admit only workers, which run pods but can never vote or receive the cluster's keys
        #[arg(long)]
        worker: bool,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Generate a token for a cluster that does not exist yet, to set as joinToken on every machine. Works offline
    Generate {
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// List join tokens. Their secrets are not stored and cannot be shown
    List {
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Revoke a join token
    Revoke {
        /// The token, or its ID as shown by `mesh token list`
        id: String,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
}

/// Runs a `mesh token` subcommand.
pub(crate) async fn run(command: TokenCommand) -> Result<()> {
    match command {
        TokenCommand::Create { ttl, once, worker, client_args: ClusterArgs { output, at } } => {
            let request = if worker {
                Request::CreateWorkerToken { ttl_seconds: ttl, once }
            } else {
                Request::CreateToken { ttl_seconds: ttl, once }
            };
            let line: String = Target::select(&at).await?.call(&request).await?;
            protect_output();
            output.print(&join_command_json(&line), &line)
        }
        TokenCommand::Generate { output } => {
            let token = BootstrapToken::generate(&mut rand::rng());
            protect_output();
            output.print(&json!({ "id": token.id().to_string(), "token": token.to_string() }), &token)
        }
        TokenCommand::List { client_args: ClusterArgs { output, at } } => {
            let tokens: Vec<TokenRecord> = Target::select(&at).await?.call(&Request::ListTokens).await?;
            output.print(&tokens, render(&tokens))
        }
        TokenCommand::Revoke { id, client_args: ClusterArgs { output, at } } => {
            let id = id.parse::<Token>().map_or(id, |token| token.id.to_string());
            let id = id.parse::<BootstrapToken>().map_or(id, |token| token.id().to_string());
            let () = Target::select(&at).await?.call(&Request::RevokeToken { id: id.clone() }).await?;
            output.print(&json!({ "id": id, "revoked": true }), format_args!("token {id} revoked"))
        }
    }
}

/// Splits a `mesh join` command line into its parts, for JSON output.
pub fn join_command_json(line: &str) -> Value {
    let words: Vec<&str> = line.split_whitespace().collect();
    let addresses: Vec<&str> = words.iter().skip(2).take_while(|word| !word.starts_with("--")).copied().collect();
    let token = words.iter().skip_while(|word| **word != "--token").nth(1);
    json!({ "command": line, "addresses": addresses, "token": token })
}

fn render(tokens: &[TokenRecord]) -> String {
    let now = clock::unix_seconds();
    let rows = tokens.iter().map(|token| {
        let state = match &token.used_by {
            Some(name) => format!("used by {name}"),
            None if now >= token.expires => "expired".into(),
            None if !token.is_current(now) => "dated in the future".into(),
            None if token.expires == NEVER_EXPIRES => "valid until revoked".into(),
            None => format!("expires in {}", age(token.expires - now)),
        };
        let uses = if token.once { "once" } else { "many" };
        let admits = if token.worker { "workers" } else { "voters" };
        vec![token.id.clone(), age(now - token.created), uses.into(), admits.into(), state]
    });
    table(&["ID", "AGE", "USES", "ADMITS", "STATE"], rows)
}
