//! Every role runs every command, in its own namespace and in another.

use super::{two_namespaces, user};
use crate::support::{Mesh, User, acquire_permit, component_bytes, http_put, manifest};
use std::collections::BTreeSet;

const ROLES: [&str; 4] = ["viewer", "deployer", "admin", "nobody"];

/// The least role, and the command. `@` stands for the prefix of the names, and `%` for the role. After `=>` comes
/// the error of a command that is authorised but does not apply. `store recover` stops before it signs, and
/// `records` tests its record.
const COMMANDS: &str = "
    viewer status
    viewer doctor
    viewer nodes
    viewer zones
    viewer sites
    viewer contacts
    viewer route n1 n2
    viewer plugin ls
    viewer get
    viewer get -o json
    viewer ps
    viewer top --once
    viewer describe @api
    viewer describe n1 --node
    viewer why @api
    viewer logs @api
    viewer logs
    viewer events @api
    viewer events
    viewer messages
    viewer rollout status @api
    viewer secret ls
    viewer cert ls
    viewer store ls
    viewer job ls
    viewer job get @sum
    viewer job logs @sum
    viewer job files @sum => output
    viewer schedule ls
    viewer quota ls
    viewer namespace ls
    viewer access ls
    viewer policy ls
    viewer voters @api
    deployer part ls
    deployer part update x job.wasm --version 1 => part
    deployer provider ls @api
    deployer plan -f new.yaml => would start
    deployer deploy -f new.yaml --wait
    deployer call @new greet \"x\"
    deployer scale @new 2
    deployer rollout history @new
    deployer rollout pause @api => has no rollout
    deployer rollout resume @api => has no rollout
    deployer rollout undo @api => no previous revision
    deployer provider set @new keyvalue=memory => has no keyvalue
    deployer provider resume @api => being moved
    deployer provider cancel @api => being moved
    deployer voters @api --to n1,n2 --wait => already
    viewer store recover @api --yes => quorum
    deployer delete @new
    deployer secret set @other --file value
    deployer secret rm other
    deployer job run job.wasm --name @sum-%
    deployer job cancel @%
    deployer schedule set @% job.wasm --cron 0~0~1~1~*
    deployer schedule rm @%
    admin store keys @api
    admin store get @api /k
    admin store export @api backup
    admin store import @api backup --replace
    admin store restore @api --yes => mirror
    admin sql @api SELECT~1 => no SQLite database
    admin audit
    admin invite guest --role deployer
    admin access rm guest
    admin access renew red-viewer
    admin policy set own -f policy.rego
    admin policy rm own
    nobody invite boss --role admin
    nobody invite guest --role viewer --all-namespaces
    nobody namespace set red --host more.example
    nobody quota set red --cpu 1
    nobody quota rm red
    nobody sites export default site.file
    nobody sites import value
    nobody cordon n2
    nobody drain n2
    nobody uncordon n2
    nobody contacts set n2 contacts.yaml
    nobody ticket create
    nobody ticket ls
    nobody ticket rm 0123456789
    nobody grant --role operate --key-file new.key
    nobody revoke n2
    nobody revoke n2 --dry-run
    nobody support-bundle
    nobody backup mesh.backup --key backup.key
    nobody down";

/// The commands that need no node, and `ui`, which does not end and has its own test.
const OTHERS: &str = "init up join start restore demo new build dev inspect convert sign push schema completion man accept context ui";

async fn prepare(mesh: &Mesh, namespace: &str, role: &str) -> User {
    let user = user(mesh, namespace, role).await;
    user.write("job.wasm", component_bytes("hash-input"));
    user.write("value", "battery-staple");
    user.write("new.yaml", manifest("new", "greeter", ""));
    user.write("policy.rego", "package p\ndeny contains \"no\" if false\n");
    user.write("contacts.yaml", "passes: [{ begins: 2099-01-01T00:00:00Z, ends: 2099-01-01T00:10:00Z }]\n");
    user
}

/// Gives a namespace a resource of each kind, and returns its admin.
async fn populate(mesh: &Mesh, namespace: &str) -> User {
    let admin = prepare(mesh, namespace, "admin").await;
    admin
        .deploy(&manifest("api", "keep-value", "uses: { keyvalue: { default: mesh } }\nroute: { path: / }"))
        .await
        .ok();
    let host = format!("{namespace}.example");
    super::expect_response(&mesh.nodes[0], &format!("{host}/k"), "404").await;
    assert!(
        http_put(mesh.nodes[0].ingress(), &host, "/k", namespace.into()).await.unwrap().status.is_success()
    );
    for line in [
        "secret set other --file value",
        "job run job.wasm --name sum",
        "schedule set yearly job.wasm --cron 0~0~1~1~*",
        "policy set own -f policy.rego",
        "store export api saved",
    ] {
        admin.run(line).await.ok();
    }
    assert_eq!(admin.run("store get api /k").await.ok().trim(), namespace);
    mesh.nodes[0].run_line(&format!("quota set {namespace} --cpu 10")).await.ok();
    admin
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_role_can_run_exactly_its_commands_and_only_in_its_namespace() {
    let _permit = acquire_permit().await;
    let mesh = two_namespaces().await;
    let (admin, _) = (populate(&mesh, "red").await, populate(&mesh, "blue").await);
    let backup = std::fs::read(admin.home.path().join("saved")).unwrap();
    let users = [prepare(&mesh, "red", "viewer").await, prepare(&mesh, "red", "deployer").await, admin];
    let (mut wrong, mut count) = (Vec::new(), 0);
    for (rank, user) in users.iter().enumerate() {
        user.write("backup", &backup);
        // Only its author can cancel a job.
        let pending = format!("job run job.wasm --name {} --requires at=3 --detach", ROLES[rank]);
        users[rank.max(1)].run(&pending).await.ok();
        for (needed, line) in COMMANDS.lines().filter_map(|line| line.trim().split_once(' ')) {
            let (line, error) =
                line.split_once(" => ").map_or((line, None), |(line, error)| (line, Some(error)));
            let line = line.replace('%', ROLES[rank]);
            let by_full_name = line.contains('@').then(|| (line.replace('@', "blue--"), false));
            let own = (line.replace('@', ""), ROLES[..=rank].contains(&needed));
            for (line, is_allowed) in
                by_full_name.into_iter().chain([(format!("-n blue {}", own.0), false), own])
            {
                let output = user.run(&line).await;
                let text = output.stdout + &output.stderr;
                let is_denied = output.code != Some(0) && text.contains("may not");
                let has_worked =
                    output.code == Some(0) || (!is_denied && error.is_some_and(|error| text.contains(error)));
                let reveals = text.contains("blue") && !line.starts_with("namespace");
                if !(if is_allowed { has_worked && !reveals } else { is_denied }) {
                    wrong.push(format!("{}: {line}: {:?} {text}", ROLES[rank], output.code));
                }
                count += 1;
            }
        }
    }
    assert!(wrong.is_empty(), "{} of {count}:\n{}", wrong.len(), wrong.join("\n"));
    println!("{count} commands");

    let help = users[0].run("--help").await.ok();
    let listed = help
        .split("Options:")
        .next()
        .unwrap()
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let tested = COMMANDS.lines().filter_map(|line| line.split_whitespace().nth(1)).chain(OTHERS.split(' '));
    assert_eq!(listed.filter(|name| !name.is_empty()).collect::<BTreeSet<_>>(), tested.collect());
}
