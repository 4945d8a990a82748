//! `invite` and `accept`. An invitation holds a temporary key, which passes its grant to a key of the user's own.

use super::{grants, publish, submit};
use crate::args::access::{AcceptArgs, InviteArgs};
use crate::output;
use crate::remote::contexts::{Contexts, LOCAL};
use crate::remote::credentials::Credentials;
use crate::remote::session::Remote;
use orbweave_api::access::AccessView;
use orbweave_api::{Client, ClientError};
use orbweave_dir::{StateDir, random_bytes};
use orbweave_failure::Failure;
use orbweave_model::{Hash, Wall};
use orbweave_trust::access::{Scope, Statement, Terms};
use std::io::Read;

const INVITATION_BYTES_MAX: u64 = 64 * 1024;

pub(crate) async fn invite(client: &Client, dir: &StateDir, args: InviteArgs) -> Result<(), Failure> {
    let AccessView { mesh, addresses, namespaces, .. } = client.get("/v1/access").await?;
    if !namespaces.is_empty() && client.namespace().is_none() && !args.all_namespaces {
        return Err(
            Failure::new("this mesh has several namespaces").fix("select one with -n NAME or -n default")
        );
    }
    let namespace = (!args.all_namespaces).then(|| client.namespace().cloned().unwrap_or_default());
    let scope = Scope(namespace.clone().map(|first| args.also.into_iter().chain([first]).collect()));
    let (now, secret_key) = (Wall(output::now_ms()), Hash(random_bytes().map_err(Failure::new)?));
    let mut credentials =
        Credentials { mesh, user: args.name.clone(), namespace, addresses, secret_key, invitation: None };
    let terms = Terms {
        name: args.name,
        key: credentials.key().public(),
        role: grants::role(args.role),
        scope,
        not_after: now + args.lasts.0,
        accept_by: Some(now + args.ttl.0),
    };
    credentials.invitation = Some(publish(client, dir, &args.signer, Statement::Grant(terms.clone())).await?);
    output::note(&format!(
        "Invited {} as {} in {}. Send this privately; it works once, within {}: orbweave accept INVITATION",
        terms.name,
        terms.role,
        terms.scope,
        if args.ttl.0 < args.lasts.0 { args.ttl } else { args.lasts },
    ));
    output::print(&format!("{}\n", credentials.to_text()))
}

pub(crate) async fn accept(args: AcceptArgs) -> Result<(), Failure> {
    let mut text = args.invitation.into_bytes();
    if text == b"-" {
        std::io::stdin().take(INVITATION_BYTES_MAX).read_to_end(&mut text).map_err(Failure::new)?;
    }
    let invitation = Credentials::from_text(&String::from_utf8_lossy(&text))?;
    let id = invitation.invitation.ok_or_else(|| {
        Failure::new("these are credentials, not an invitation").fix("set them as ORBWEAVE_CREDENTIALS")
    })?;
    let own = Credentials {
        secret_key: Hash(random_bytes().map_err(Failure::new)?),
        invitation: None,
        ..invitation.clone()
    };
    let (name, contexts) =
        (args.name.unwrap_or(own.user.clone()), (!args.print).then(Contexts::locate).transpose()?);
    if contexts.as_ref().is_some_and(|contexts| contexts.path(&name).exists() || name.as_str() == LOCAL) {
        return Err(Failure::new(format!("the context {name} already exists"))
            .fix("choose another name with --as NAME"));
    }
    let remote = Remote::new(&invitation)?;
    let client = remote.client(None);
    // Any response to a request shows that the session is open. The invitation itself may read nothing.
    match client.get_bytes("/v1/access").await {
        Err(ClientError::Refused(error)) if error.status == http::StatusCode::FORBIDDEN => {}
        other => drop(other?),
    }
    // Save the key first: once the acceptance is sent, it is the only one that works.
    contexts.iter().try_for_each(|contexts| contexts.save(&name, &own))?;
    let acceptance = Statement::Acceptance(id, own.key().public());
    let accepted = submit(&client, own.mesh, &[&own.key(), &invitation.key()], acceptance).await;
    remote.dialler.close().await;
    let Some(contexts) = contexts else {
        return accepted.and_then(|_| output::print(&format!("{}\n", own.to_text())));
    };
    accepted.map_err(|failure| {
        failure.fix(format!("unless `orbweave --context {name} access ls` works, run `orbweave context rm {name}` and try again"))
    })?;
    contexts.set_current(name.as_str())?;
    let path = contexts.path(&name);
    output::print(&format!(
        "Accepted. Commands now use the context {name}; its key is in {}\n",
        path.display()
    ))
}
