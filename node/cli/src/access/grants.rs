//! `access`: lists, renews and withdraws grants.

use super::{print_table, publish};
use crate::args::access::{AccessCommand, RoleArg, UserArgs};
use crate::output::{self, Format};
use clap::ValueEnum;
use orbweave_api::Client;
use orbweave_api::access::{GrantState, GrantView};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::Wall;
use orbweave_trust::access::{Role, Scope, Statement, Terms};
use std::cmp::Reverse;
use std::collections::BTreeSet;

pub(super) fn role(role: RoleArg) -> Role {
    match role {
        RoleArg::Viewer => Role::Viewer,
        RoleArg::Deployer => Role::Deployer,
        RoleArg::Admin => Role::Admin,
    }
}

pub(crate) async fn run(client: &Client, dir: &StateDir, command: AccessCommand) -> Result<(), Failure> {
    let all = fetch(client).await?;
    match command {
        AccessCommand::Ls(args) if args.output.format == Format::Json => output::print_json(&all),
        AccessCommand::Ls(_) => print_grants(all),
        AccessCommand::Renew { user, lasts } => {
            let GrantView { name, key, role: text, namespaces, accepted, .. } = find(&all, &user)?[0].clone();
            if !accepted {
                return Err(
                    Failure::new(format!("{name} has not accepted the invitation")).fix("send a new one")
                );
            }
            let role = role(RoleArg::from_str(&text, false).map_err(Failure::new)?);
            let (scope, not_after) = (Scope(namespaces), Wall(output::now_ms()) + lasts.0);
            let terms = Terms { name, key, role, scope, not_after, accept_by: None };
            let id = publish(client, dir, &user.signer, Statement::Grant(terms)).await?;
            let renewed = fetch(client)
                .await?
                .into_iter()
                .find(|grant| grant.id == id && grant.state == GrantState::Active);
            print_grants(vec![
                renewed.ok_or_else(|| Failure::new("the key is revoked").fix("send a new invitation"))?,
            ])
        }
        AccessCommand::Rm(user) => {
            let own = find(&all, &user)?;
            // A grant that ended with its issuer's would return if the issuer's is renewed, so all are withdrawn.
            for grant in &own {
                publish(client, dir, &user.signer, Statement::Withdrawal(grant.id)).await?;
            }
            let is_dependent =
                |grant: &&GrantView| grant.issuer == Some(own[0].key) && grant.state == GrantState::Active;
            for name in all.iter().filter(is_dependent).map(|grant| &grant.name).collect::<BTreeSet<_>>() {
                output::warn(&format!(
                    "this also ends the grant that it gave to {name}; to restore it: orbweave access renew {name}"
                ));
            }
            output::print(&format!(
                "Withdrew the access of {}; its services keep running, and its schedules stop\n",
                own[0].name
            ))
        }
    }
}

/// Fetches the grants. Those of one user are together, with the one in effect first.
async fn fetch(client: &Client) -> Result<Vec<GrantView>, Failure> {
    let mut all: Vec<GrantView> = client.get("/v1/grants").await?;
    all.sort_by_key(|grant| (grant.name.clone(), grant.key, grant.state, Reverse(grant.expires_ms)));
    Ok(all)
}

/// Returns all grants of one key. Of several keys with the same name, a single usable one is meant.
fn find<'g>(all: &'g [GrantView], UserArgs { user, .. }: &UserArgs) -> Result<Vec<&'g GrantView>, Failure> {
    let named = all.iter().filter(|grant| grant.name.as_str() == user || grant.key.to_string() == *user);
    let is_usable = |grant: &GrantView| grant.state <= GrantState::Invited;
    let has_usable = named.clone().any(is_usable);
    let keys: BTreeSet<_> =
        named.filter(|grant| is_usable(grant) == has_usable).map(|grant| grant.key).collect();
    match keys.len() {
        1 => Ok(all.iter().filter(|grant| keys.contains(&grant.key)).collect()),
        0 => Err(Failure::new(format!("no user is called {user}, or you may not administer that user"))
            .fix("see `orbweave access ls`")),
        _ => Err(Failure::new(format!("several users are called {user}"))
            .fix("add -n, or pass the key from `orbweave access ls`")),
    }
}

fn print_grants(mut grants: Vec<GrantView>) -> Result<(), Failure> {
    grants.dedup_by_key(|grant| (grant.key, grant.role.clone(), grant.namespaces.clone()));
    let row = |GrantView { name, key, role, namespaces, state, expires_ms, .. }| {
        [
            name.to_string(),
            role,
            Scope(namespaces).to_string(),
            format!("{state:?}"),
            Wall(expires_ms).to_string(),
            key.to_string(),
        ]
    };
    print_table(["NAME", "ROLE", "NAMESPACES", "STATE", "EXPIRES (UTC)", "KEY"], grants.into_iter().map(row))
}
