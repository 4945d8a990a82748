//! `logs` and `events`: what there is, and what comes.

use super::empty;
use super::lines::{self, Line};
use super::tail::Tail;
use crate::args::{EventsArgs, GuestStream, LogsArgs};
use crate::client::naming::no_workload;
use crate::output::{self, Format, Paint, hints, host_text, paint, printable};
use orbweave_api::Client;
use orbweave_api::client::{Item, Lines};
use orbweave_api::event::{Event, EventKind};
use orbweave_api::log::LogEntry;
use orbweave_api::types::{Describe, LogLine, LogStream, NodeView};
use orbweave_failure::Failure;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::uses::SharedName;
use orbweave_model::{NodeId, WorkloadName};
use std::collections::BTreeMap;
use std::io::Write;

/// A node that is asked to says that so many lines were skipped, once all that is remembered has come.
const NONE: u64 = 0;

/// What the workloads wrote.
pub async fn logs(client: &Client, args: LogsArgs) -> Result<(), Failure> {
    let known = known(client, args.workload.as_ref()).await?;
    let path = path("logs", args.workload.as_ref(), args.follow, args.here) + mark(args.follow, args.tail);
    let (mut items, since) = (client.lines(&path).await?, since(args.since));
    // What the host says of guests may be that something was dropped: that is always told.
    let is_wanted = |line: &LogLine| match args.stream {
        _ if line.at_ms < since => false,
        None => true,
        Some(GuestStream::Stdout) => line.stream != LogStream::Stderr,
        Some(GuestStream::Stderr) => line.stream != LogStream::Stdout,
    };
    let colour = output::colour_on_stdout();
    let show = |entry: Entry| match entry {
        Entry::Json(entry) => output::say_json_line(&entry),
        Entry::Line(line) if args.raw => say_raw(&line, args.stream),
        Entry::Line(line) => say_line(&line, colour),
    };
    let (mut lines, mut tail, mut is_silent) = (lines::Lines::default(), Tail::new(args.tail), true);
    while let Some(item) = items.next::<LogEntry>().await? {
        match item {
            Item::Value(entry) if !is_wanted(&entry.line) => continue,
            Item::Value(entry) if args.output.format == Format::Json => {
                tail.take(Entry::Json(Box::new(entry))).map_or(Ok(()), show)?;
            }
            Item::Value(entry) => ready(&mut tail, lines.take(entry)).into_iter().try_for_each(show)?,
            Item::Skipped(NONE) => {
                tail.end().into_iter().try_for_each(show)?;
                continue;
            }
            missing => {
                ready(&mut tail, lines.rest()).into_iter().try_for_each(show)?;
                note_missing(&missing);
            }
        }
        is_silent = false;
    }
    ready(&mut tail, lines.rest()).into_iter().chain(tail.end()).try_for_each(show)?;
    // Standard error may be what the guest wrote there, and nothing else.
    if is_silent && !args.follow && (!args.raw || args.stream.is_some()) {
        output::note(&hints::typed(&empty::of_log(known.as_ref(), &args)));
    }
    Ok(())
}

/// What is printed of a log at once.
enum Entry {
    Line(Line),
    Json(Box<LogEntry>),
}

fn ready(tail: &mut Tail<Entry>, lines: Vec<Line>) -> Vec<Entry> {
    lines.into_iter().filter_map(|line| tail.take(Entry::Line(line))).collect()
}

fn say_line(Line { line, is_cut, .. }: &Line, colour: bool) -> Result<(), Failure> {
    output::say(&format!("{}{}\n", log_line(line, colour), if *is_cut { " (cut here)" } else { "" }))
}

/// The bytes themselves. What is said about them goes where they do not.
fn say_raw(Line { line, bytes, is_cut }: &Line, only: Option<GuestStream>) -> Result<(), Failure> {
    match line.stream {
        LogStream::Host => output::note(&host_text(&line.text)),
        LogStream::Stderr if only.is_none() => drop(std::io::stderr().lock().write_all(bytes)),
        LogStream::Stdout | LogStream::Stderr => output::say_bytes(bytes)?,
    }
    if *is_cut {
        output::note("(the rest of this line is not there)");
    }
    Ok(())
}

fn note_missing<T>(item: &Item<T>) {
    match item {
        Item::Value(_) => {}
        Item::Skipped(count) => output::note(&format!("({count} lines came too fast and are left out)")),
        Item::Missing(m) => output::note(&format!("(node {} is left out: {})", m.missing.short(), m.why)),
    }
}

/// What happened.
pub async fn events(client: &Client, args: EventsArgs) -> Result<(), Failure> {
    known(client, args.workload.as_ref()).await?;
    let path = path("events", args.workload.as_ref(), args.follow, args.here) + mark(args.follow, args.tail);
    let lines = client.lines(&path).await?;
    let (names, colour, since) = (names(client).await?, output::colour_on_stdout(), since(args.since));
    let show = |event: Event| match args.output.format {
        Format::Json => output::say_json_line(&event),
        Format::Text => output::say(&format!("{}\n", event_line(&event, &names, colour))),
    };
    let is_silent = print_events(lines, since, args.tail, show).await?;
    if is_silent && !args.follow {
        output::note(&hints::typed(&empty::of_events(&args)));
    }
    Ok(())
}

/// Has the node say when all that is remembered has come, where that matters.
fn mark(follow: bool, tail: Option<usize>) -> &'static str {
    if follow && tail.is_some() { "&mark=true" } else { "" }
}

/// The moment so long ago, in milliseconds since 1970; the first one where nothing is said.
fn since(ago: Option<Span>) -> u64 {
    ago.map_or(0, |ago| output::now_ms().saturating_sub(ago.millis()))
}

/// What nodes are called.
pub type Names = BTreeMap<NodeId, String>;

/// The names of all nodes that are known.
pub async fn names(client: &Client) -> Result<Names, Failure> {
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    Ok(nodes.into_iter().map(|node| (node.id, node.name)).collect())
}

/// Refuses what was never deployed: silence would say that nothing happened.
async fn known(client: &Client, workload: Option<&WorkloadName>) -> Result<Option<Describe>, Failure> {
    let Some(name) = workload else { return Ok(None) };
    match crate::client::naming::workload(client, name).await? {
        Some(known) => Ok(Some(known)),
        None => Err(no_workload(client, name).await),
    }
}

/// What went wrong with a workload, on whatever node, from the oldest on.
pub async fn troubles(client: &Client, workload: &WorkloadName) -> Result<Vec<Event>, Failure> {
    let mut lines = client.lines(&path("events", Some(workload), false, false)).await?;
    let mut troubles = Vec::new();
    while let Some(item) = lines.next::<Event>().await? {
        if let Item::Value(event) = item
            && is_trouble(&event)
        {
            troubles.push(event);
        }
    }
    troubles.sort_by_key(|event| event.at_ms);
    Ok(troubles)
}

fn is_trouble(event: &Event) -> bool {
    matches!(
        event.kind,
        EventKind::ReleaseRefused
            | EventKind::RecordRefused
            | EventKind::Failed
            | EventKind::FetchFailed
            | EventKind::RolledBack
    )
}

fn path(what: &str, workload: Option<&WorkloadName>, follow: bool, here: bool) -> String {
    // Names need no escaping: letters, digits and '-'.
    let workload = workload.map(|name| format!("&workload={name}&everywhere={}", !here)).unwrap_or_default();
    format!("/v1/{what}?follow={follow}{workload}")
}

/// Whether there was nothing to print.
async fn print_events(
    mut lines: Lines,
    since: u64,
    tail: Option<usize>,
    show: impl Fn(Event) -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let (mut tail, mut is_silent) = (Tail::new(tail), true);
    while let Some(item) = lines.next::<Event>().await? {
        match item {
            Item::Value(event) if event.at_ms < since => continue,
            Item::Value(event) => tail.take(event).map_or(Ok(()), &show)?,
            Item::Skipped(NONE) => {
                tail.end().into_iter().try_for_each(&show)?;
                continue;
            }
            missing => note_missing(&missing),
        }
        is_silent = false;
    }
    tail.end().into_iter().try_for_each(show)?;
    Ok(is_silent)
}

/// A line of a guest for people.
fn log_line(line: &LogLine, colour: bool) -> String {
    let time = paint(colour, Paint::Dim, &output::time_of_day(line.at_ms));
    let stream = match line.stream {
        LogStream::Stdout => String::new(),
        LogStream::Stderr => paint(colour, Paint::Yellow, " stderr"),
        LogStream::Host => paint(colour, Paint::Cyan, " host"),
    };
    let text = match line.stream {
        LogStream::Host => host_text(&line.text),
        LogStream::Stdout | LogStream::Stderr => printable(&line.text),
    };
    format!("{time} {}/{}{stream} {text}", line.workload, line.instance)
}

/// An event for people.
pub fn event_line(event: &Event, names: &Names, colour: bool) -> String {
    let time = paint(colour, Paint::Dim, &output::time_of_day(event.at_ms));
    let kind = paint(colour, kind_paint(event.kind), &format!("{:<22}", event.kind));
    // Not twice, where the text says it already.
    let unsaid =
        event.workload.as_ref().map(SharedName::display_owner).filter(|name| !event.text.contains(name));
    let workload = unsaid.map(|name| match event.slot {
        Some(slot) => format!("{name}[{slot}] "),
        None => format!("{name} "),
    });
    let took = event.took_ms.map(|ms| format!(" ({ms} ms)")).unwrap_or_default();
    let cause = event.cause.as_ref().map(|cause| format!(": {}", host_text(cause))).unwrap_or_default();
    let node = names.get(&event.node).cloned().unwrap_or_else(|| event.node.short());
    let node = paint(colour, Paint::Dim, &format!("{node:<10}"));
    format!("{time} {node} {kind} {}{}{took}{cause}", workload.unwrap_or_default(), printable(&event.text))
}

fn kind_paint(kind: EventKind) -> Paint {
    use EventKind::{
        AnsweredFirstRequest, Failed, FetchFailed, LinkDown, MemberDown, MemberSuspect, MemberUp, NodeReady,
        OfferRefused, PeerRefused, RecordRefused, ReleaseRefused, SelfDoubt, Started,
    };
    match kind {
        Started | AnsweredFirstRequest | MemberUp | NodeReady => Paint::Green,
        Failed | FetchFailed | MemberDown | ReleaseRefused | RecordRefused | SelfDoubt => Paint::Red,
        MemberSuspect | LinkDown | OfferRefused | PeerRefused => Paint::Yellow,
        _ => Paint::Cyan,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::InstanceId;

    #[test]
    fn a_line_of_a_guest_cannot_steer_the_terminal() {
        let line = LogLine {
            at_ms: 1_500,
            node: NodeId([1; 32]),
            workload: "hello".parse().unwrap(),
            instance: InstanceId(7),
            stream: LogStream::Stderr,
            text: "a\x1b[2Jb\tc".into(),
        };
        assert_eq!(log_line(&line, false), "00:00:01.500 hello/i7 stderr a\u{fffd}[2Jb\tc");
        assert_eq!(host_text("a call ended:\n0: main\u{1b}"), "a call ended:\n    0: main\u{fffd}");
    }

    #[test]
    fn an_event_says_what_it_is_about_and_why() {
        let mut event = Event::new(61_002, NodeId([1; 32]), EventKind::OfferRefused, "edge-1 refuses");
        event.workload = Some("hello".parse().unwrap());
        event.slot = Some(2);
        event.took_ms = Some(3);
        event.cause = Some("no memory".into());
        assert_eq!(
            event_line(&event, &Names::new(), false),
            "00:01:01.002 0101010101 offer-refused          hello[2] edge-1 refuses (3 ms): no memory"
        );
        event.cause = Some("it trapped:\n0: main".into());
        assert!(event_line(&event, &Names::new(), false).ends_with(": it trapped:\n    0: main"));
        let names = [(event.node, "edge-2".to_owned())].into();
        assert!(event_line(&event, &names, false).starts_with("00:01:01.002 edge-2     offer-refused "));
    }
}
