use crate::args::line::{self, Command, CommandLine};
use crate::args::node::ZoneArg;
use crate::args::settings::Settings;
use crate::args::{JobCommand, NodeArgs, TicketCommand, UpArgs};
use clap::CommandFactory;
use orbweave_input::manifest::model::Job;
use orbweave_model::NodeId;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

fn try_parse(line: &str) -> Result<CommandLine, clap::Error> {
    CommandLine::from_matches(&line::build_command().try_get_matches_from(line.split(' '))?)
}

fn parse(line: &str) -> Command {
    try_parse(line).unwrap_or_else(|e| panic!("{line}: {e}")).command
}

fn parse_error(line: &str) -> String {
    try_parse(line).unwrap_err().to_string()
}

fn up(line: &str) -> UpArgs {
    match parse(line) {
        Command::Up(args) => *args,
        other => panic!("{other:?}"),
    }
}

fn apply_flags(before: Settings, line: &str) -> Settings {
    before.with_overrides(&up(line).node)
}

#[test]
fn the_clap_definition_is_consistent() {
    line::build_command().debug_assert();
}

#[test]
#[expect(deprecated, reason = "it tests the released parser")]
fn the_released_parser_still_parses_its_commands() {
    crate::Cli::command().debug_assert();
    let whole = line::build_command();
    assert!(
        crate::Cli::command().get_subcommands().all(|old| whole.find_subcommand(old.get_name()).is_some())
    );
    let parsed =
        <crate::Cli as clap::Parser>::parse_from(["orbweave", "up", "--port", "9000", "--forget", "zone"]);
    assert!(matches!(parsed.command, crate::Command::Up(args) if args.node.port == Some(9_000)));
}

#[test]
fn subcommands_and_flags_have_help_and_suggestions() {
    for (line, expected) in [
        ("orbweave --help", "  store "),
        ("orbweave join --help", "--replace-voters-after <DURATION>"),
        ("orbweave stor", "'store'"),
        ("orbweave drain a --keep-dta", "'--keep-data'"),
        ("orbweave up --forget replace-voters", "'replace-voters-after'"),
        ("orbweave up --replace-voters-after 0s", "out of bounds"),
    ] {
        assert!(parse_error(line).contains(expected), "{line}: {}", parse_error(line));
    }
    let set = apply_flags(Settings::default(), "orbweave up --replace-voters-after 90s");
    assert_eq!(set.replace_voters_after.map(|delay| delay.0.0), Some(Duration::from_secs(90)));
    for forget in ["replace-voters-after", "all"] {
        assert_eq!(apply_flags(set.clone(), &format!("orbweave up --forget {forget}")), Settings::default());
    }
}

#[test]
fn flags_of_up_reach_the_background_process_unchanged() {
    let node = NodeId([7; 32]);
    let line = format!(
        "orbweave up -d --label tier=edge --label zone=north --zone site-7 --port 9000 --listen ::1 --peer {node}@10.0.0.1:8081 \
         --peer {node}@[::1]:8081 --no-mdns --no-gossip --cpu 1500m --memory 512Mi --instances 3 --power 20W --compile-time 90s --compile-memory 1Gi --cache /c --admin-tcp --forget peer --forget no-mdns \
         --tls-cert /a.pem --tls-key /a.key --trusted-proxy 10.0.0.0/8 --trusted-proxy ::1 --allow-network 10.0.0.0/8 \
         --allow-folder photos=/srv/a=b --scratch 10Gi --peer {node}@seed.example:8081 --advertise seed.example \
         --advertise [2001:db8::1]:443 --relay-limit 2Mi --fallback-port 443 --port-mapping --replace-voters-after 1h --reclaim-after 2h --shutdown-delay 1500ms --forget no-relay"
    );
    let parent = up(&line);
    assert!(parent.detach && !parent.detached);
    let args = parent.node.to_args().into_iter().map(|arg| arg.into_string().unwrap());
    let child = up(&format!("orbweave up --detached {}", args.collect::<Vec<_>>().join(" ")));
    assert!(child.detached && !child.detach);
    assert_eq!(child.node, parent.node);
    let plain: NodeArgs = up("orbweave up").node;
    assert_eq!((plain.port, plain.instances), (None, None), "omitted flags must not override saved values");
    assert!(plain.to_args().is_empty());
    // The background process has a different working directory.
    let here = std::env::current_dir().unwrap();
    let args = up("orbweave up --allow-folder a=files").node.to_args();
    assert_eq!(args, [OsString::from(format!("--allow-folder=a={}", here.join("files").display()))]);
    assert!(parse_error("orbweave up --allow-folder /srv/photos").contains("write NAME=PATH"));
    for flag in ["contacts", "links", "tls-cert", "tls-key"] {
        let args = up(&format!("orbweave up --{flag} files/a")).node.to_args();
        assert_eq!(args, [OsString::from(format!("--{flag}={}", here.join("files/a").display()))]);
    }
}

#[test]
fn network_flags_are_validated_saved_and_reset() {
    let told = |before: &Settings, flags: &str| apply_flags(before.clone(), &format!("orbweave up {flags}"));
    let first =
        told(&Settings::default(), "--advertise seed.example --no-relay --fallback-port 443 --port-mapping");
    assert_eq!((first.relay, first.fallback_port, first.port_mapping), (Some(false), Some(443), Some(true)));
    assert_eq!(told(&first, "-d"), first);
    assert_eq!(up("orbweave up --no-relay").node.to_args(), ["--no-relay"]);
    let limited = told(&first, "--relay-limit 1Mi/s");
    assert_eq!(told(&first, "--relay-limit 1MiB"), limited);
    assert_eq!((limited.relay, limited.relay_limit.map(|limit| limit.0)), (None, Some(1 << 20)));
    let forget = "--forget advertise --forget no-relay --forget relay-limit --forget fallback-port --forget port-mapping";
    assert_eq!([told(&first, forget), told(&limited, forget)], [Settings::default(), Settings::default()]);
    for (flags, error) in [
        ("--advertise 0.0.0.0".to_owned(), "other nodes cannot dial 0.0.0.0"),
        ("--relay-limit 0".to_owned(), "use --no-relay"),
        ("--relay-limit fast".to_owned(), "such as 512Ki"),
        ("--no-relay --relay-limit 1Mi".to_owned(), "cannot be used with"),
        ("--peer 0707070707@seed.example:8081".to_owned(), "prints the full id"),
        ("--fallback-port 0".to_owned(), "is not in 1.."),
        (format!("--peer {}@seed.example", NodeId([7; 32])), "as in seed.example:8081"),
    ] {
        let message = parse_error(&format!("orbweave up {flags}"));
        assert!(message.contains(error), "{flags}: {message}");
    }
}

#[test]
fn a_flag_overrides_the_saved_value_and_forget_restores_the_default() {
    let line = "orbweave up --label a=1 --label b=2 --zone north --port 9000 --no-mdns --cpu 2 --power 20W";
    let first = apply_flags(Settings::default(), line);
    assert_eq!((first.port, first.mdns, first.gossip), (Some(9_000), Some(false), None));
    assert_eq!(apply_flags(first.clone(), "orbweave up"), first);
    let second = apply_flags(first.clone(), "orbweave up --label c=3 --port 9100");
    assert_eq!((second.port, second.cpu, &second.zone), (Some(9_100), first.cpu, &first.zone));
    assert_eq!((second.power, first.power), (first.power, "20W".parse().ok()));
    assert_eq!(second.labels.unwrap(), ["c=3".parse().unwrap()], "new labels replace all saved ones");
    let line = "orbweave up --forget label --forget zone --forget no-mdns --forget power --port 9200";
    let third = apply_flags(first.clone(), line);
    assert_eq!((third.labels, third.zone, third.mdns, third.port), (None, None, None, Some(9_200)));
    assert_eq!(third.power, None);
    assert_eq!(apply_flags(first, "orbweave up --forget all"), Settings::default());
    let served =
        apply_flags(Settings::default(), "orbweave up --tls-cert /a --tls-key /b --trusted-proxy 10.0.0.0/8");
    assert_eq!(
        apply_flags(served, "orbweave up --forget tls-cert --forget trusted-proxy"),
        Settings::default()
    );
}

#[test]
fn the_readme_commands_parse() {
    assert!(matches!(parse("orbweave init fleet"), Command::Init(a) if a.mesh.as_str() == "fleet"));
    assert!(up("orbweave up -d --label tier=cloud").detach);
    let Command::Ticket(TicketCommand::Create(create)) = parse("orbweave ticket create --uses 2 --ttl 1h")
    else {
        panic!("not a ticket")
    };
    assert_eq!((create.uses, create.ttl.0), (2, Duration::from_secs(3_600)));
    assert!(matches!(parse("orbweave deploy -f hello.yaml --wait"), Command::Deploy(a) if a.wait));
    for line in [
        "orbweave ps",
        "orbweave ps -o json",
        "orbweave ps hello",
        "orbweave get hello -o json",
        "orbweave nodes",
        "orbweave zones",
        "orbweave zones -o json",
        "orbweave describe hello",
        "orbweave call greeter greet \"Ada\"",
        "orbweave call calc negate -1",
        "orbweave logs -f hello",
        "orbweave events --follow",
        "orbweave events --here",
        "orbweave logs --here --since 5m hello",
        "orbweave scale hello 3 -o json",
        "orbweave job logs hello -o json",
        "orbweave status",
        "orbweave doctor -o json",
        "orbweave support-bundle",
        "orbweave support-bundle how-it-is.txt",
        "orbweave down",
        "orbweave up -d --shutdown-delay 0",
        "orbweave demo --json --keep",
        "orbweave up -d --fresh-store",
        "orbweave schema",
        "orbweave completion bash",
        "orbweave delete hello",
        "orbweave delete hello greeter",
        "orbweave delete -f hello.yaml",
        "orbweave logs -f hello --tail 20",
        "orbweave sign a.wasm --name a --version 1.2.3 -o a.release",
        "orbweave push a.wasm localhost:5000/a:1 --annotation k=v -o json",
        "orbweave deploy -f a.yaml --plain-http registry.lan:5000",
        "orbweave job run registry.lan:5000/a:1 --plain-http registry.lan:5000 -- --fast",
        "orbweave --dir /tmp/x status",
        "orbweave status --dir /tmp/x --admin 127.0.0.1:8082",
    ] {
        parse(line);
    }
}

#[test]
fn job_run_accepts_the_component_before_or_after_its_inputs() {
    let job = |line: &str| match parse(line) {
        Command::Job(JobCommand::Run(args)) => args.job().expect("the flags describe a job"),
        other => panic!("{other:?}"),
    };
    for line in [
        "orbweave job run hash.wasm --input a b -- --fast",
        "orbweave job run --input a b hash.wasm -- --fast",
        "orbweave job run --input a --input b hash.wasm -- --fast",
    ] {
        let Job { component, input, args, .. } = job(line);
        assert_eq!(component, PathBuf::from("hash.wasm"), "{line}");
        assert_eq!((input, args), (vec!["a".into(), "b".into()], vec!["--fast".to_owned()]), "{line}");
    }
}

#[test]
fn invalid_arguments_are_rejected_with_a_reason() {
    assert!(parse_error("orbweave up --label tier").contains("\"tier\" is not a label: write key=value"));
    assert!("".parse::<ZoneArg>().is_err() && "z".repeat(63).parse::<ZoneArg>().is_ok());
    let long = "z".repeat(64);
    for name in ["a/b", "nörd", long.as_str()] {
        let message = parse_error(&format!("orbweave up --zone {name}"));
        assert!(
            message.contains("is not a valid zone name: use 1 to 63 letters, digits, '-', '_' and '.'"),
            "{message}"
        );
    }
    assert!(parse_error("orbweave up --port 65533").contains("65533 is not in 1..=65532"));
    assert!(parse_error("orbweave up --memory lots").contains("\"lots\" is not a valid amount of memory"));
    assert!(
        parse_error("orbweave up --power 20").contains("\"20\" is not a valid amount of power: write watts")
    );
    assert!(
        parse_error("orbweave up --peer x@1.2.3.4:5").contains("a node id must be 64 hexadecimal digits")
    );
    assert!(parse_error("orbweave up --peer 10.0.0.1:8081").contains("write NODEID@HOST:PORT"));
    assert!(parse_error("orbweave init Fleet").contains("\"Fleet\" is not a valid name"));
    assert!(parse_error("orbweave join ow1nonsense").contains("TICKET"));
    assert!(parse_error("orbweave start --ticket-file -").contains("cannot be standard input"));
    assert!(parse_error("orbweave start --forget all --shutdown-delay 2h").contains("out of bounds"));
    assert!(parse_error("orbweave ticket create --ttl 1").contains("\"1\" is not a valid duration"));
    assert!(parse_error("orbweave scale hello 0").contains("run `orbweave delete NAME`"));
    assert!(parse_error("orbweave job run").contains("COMPONENT"));
    assert!(parse_error("orbweave deploy -f a.yaml --timeout 5s").contains("--wait"));
    for out_of_range in ["0s", "61m", "8760h"] {
        for line in ["call w f --deadline", "deploy -f a.yaml --wait --timeout"] {
            let message = parse_error(&format!("orbweave {line} {out_of_range}"));
            assert!(
                message.contains("is out of bounds: 1ms to 1h are allowed"),
                "{line} {out_of_range}: {message}"
            );
        }
    }
    assert!(parse_error("orbweave deploy -f a.yaml --key k --release r").contains("cannot be used with"));
}
