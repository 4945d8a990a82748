//! `schedule`: starts a job at each tick of a cron expression.

use crate::args::ListArgs;
use crate::args::schedule::{Missed, Overlap, ScheduleCommand, ScheduleSetArgs};
use crate::client::timestamps::FUTURE_MIN;
use crate::job::submit::template;
use crate::output::{self, Format, TextColour, cell, format_table};
use crate::signing;
use orbweave_api::Client;
use orbweave_api::schedule::{NextVersion, ScheduleView, Timing};
use orbweave_api::types::Status;
use orbweave_core::schedules::{
    Calendar, CalendarError, Plan, SCHEDULE_BYTES_MAX, SITE_SCHEDULE_BYTES_MAX, Schedule, ScheduleChange,
    Term,
};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::{Wall, WorkloadName, wire};
use orbweave_trust::SecretKey;
use std::time::{Duration, Instant};

/// Exit code for a usage error.
const EXIT_USAGE: u8 = 2;
/// Time before and after a tick in which a schedule is not changed, so that one version handles the tick.
const TICK_MARGIN: Duration = Duration::from_secs(5);
/// Maximum time to wait until the coordinators confirm a change.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between polls for that confirmation.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest deadline. A job may start up to a minute after its tick.
const DEADLINE_MIN: Duration = Duration::from_secs(60);

/// Runs a `schedule` subcommand.
pub(crate) async fn run(client: &Client, dir: &StateDir, command: ScheduleCommand) -> Result<(), Failure> {
    match command {
        ScheduleCommand::Set(args) => set(client, dir, &args).await,
        ScheduleCommand::Ls(args) => list(client, args).await,
        ScheduleCommand::Rm(args) => {
            let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
            let removal = ScheduleChange { is_removal: true, is_forced: args.force, is_per_site: false };
            change(client, &operator, (&args.name, removal), None).await?;
            output::print(&format!("Removed {}\n", args.name))
        }
    }
}

async fn set(client: &Client, dir: &StateDir, args: &ScheduleSetArgs) -> Result<(), Failure> {
    let calendar = checked_calendar(&args.cron, &args.time_zone)?;
    if args.change.name.as_str().len() > orbweave_core::schedules::SCHEDULE_NAME_BYTES_MAX {
        let name = &args.change.name;
        return Err(
            Failure::new(format!("the name {name} is too long for a schedule")).fix("shorten the name")
        );
    }
    // Fail before the upload if the schedule cannot be changed.
    let kind = ScheduleChange { is_removal: false, is_forced: args.change.force, is_per_site: args.per_site };
    let target = (&args.change.name, kind);
    next_term(client, target).await?;
    let (job, options, deadline) = template::prepare(client, dir, args).await?;
    if deadline < DEADLINE_MIN {
        let what = "the deadline is too short: a job may start up to a minute after its tick";
        return Err(Failure::new(what).fix("set a deadline of at least 1m").code(EXIT_USAGE));
    }
    let plan = Plan {
        cron: args.cron.split_whitespace().collect::<Vec<_>>().join(" "),
        time_zone: args.time_zone.clone(),
        runs_missed_tick: args.missed == Missed::Latest,
        allows_overlap: args.overlap == Overlap::Allow,
        deadline_ms: u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX),
        job,
        options: wire::encode(&options).into(),
    };
    let operator = signing::load_operator_key(dir, args.change.operator_key.as_deref())?;
    let schedule = change(client, &operator, target, Some(plan)).await?;
    if let [only] = &schedule.coordinators[..] {
        output::note(&format!(
            "only the node {only} starts the jobs, because fewer than three nodes can: two more take part once \
             there are three"
        ));
    }
    print_problems(&schedule);
    match args.output.format {
        Format::Json => output::print_json(&schedule),
        Format::Text => {
            let next = schedule.next_tick_ms.map_or("-".to_owned(), |tick| calendar.format(Wall(tick)));
            let place = if args.per_site { " in each site" } else { "" };
            output::print(&format!("Scheduled {}{place}; next tick: {next}\n", schedule.name))
        }
    }
}

/// Parses a calendar, and checks that it has a tick in the future.
pub(crate) fn checked_calendar(cron: &str, time_zone: &str) -> Result<Calendar, Failure> {
    let calendar = Calendar::new(cron, time_zone).map_err(|error| {
        let fix = match error {
            CalendarError::Cron(_) => {
                "write minute, hour, day of month, month and day of week, such as --cron '30 2 * * MON-FRI'"
            }
            CalendarError::TimeZone(_) => "write an IANA name, such as --time-zone Europe/Berlin",
        };
        Failure::new(error).fix(fix).code(EXIT_USAGE)
    })?;
    if calendar.next_after(Wall(output::now_ms())).is_none() {
        let what = format!("the cron expression {cron:?} matches no date");
        return Err(Failure::new(what).fix("check its day of month and its month").code(EXIT_USAGE));
    }
    Ok(calendar)
}

async fn next_term(
    client: &Client,
    (name, change): (&WorkloadName, ScheduleChange),
) -> Result<Term, Failure> {
    let ScheduleChange { is_removal, is_forced, is_per_site } = change;
    // An earlier release refuses the last parameter.
    let per_site = if is_per_site { "&perSite=true" } else { "" };
    let path = format!("/v1/schedules/{name}/next?remove={is_removal}&force={is_forced}{per_site}");
    let NextVersion { generation, starts_after_ms, zone, origin, coordinators, predecessors } =
        client.get(&path).await?;
    Ok(Term {
        generation,
        starts_after: Wall(starts_after_ms),
        zone,
        origin,
        coordinators,
        predecessors,
        is_per_site: is_per_site.then_some(true),
    })
}

/// Signs and submits the next version of a schedule, and waits until it is in effect. No `plan` removes it.
pub(crate) async fn change(
    client: &Client,
    operator: &SecretKey,
    target @ (name, _): (&WorkloadName, ScheduleChange),
    plan: Option<Plan>,
) -> Result<ScheduleView, Failure> {
    let mesh = client.get::<Status>("/v1/status").await?.mesh;
    let mut term = next_term(client, target).await?;
    let all: Vec<ScheduleView> = client.get("/v1/schedules").await?;
    let known = all.iter().find(|known| known.name == *name).and_then(calendar_of);
    let now = Wall(term.generation);
    let near =
        known.and_then(|known| known.next_after(now - TICK_MARGIN)).filter(|at| *at <= now + TICK_MARGIN);
    if let Some(tick) = near {
        output::note(&format!("waiting a few seconds for the tick of {tick} UTC to pass"));
        tokio::time::sleep(Duration::from_millis((tick + TICK_MARGIN).0.saturating_sub(now.0))).await;
        term = next_term(client, target).await?;
    }
    let schedule = Schedule { name: name.clone(), term, plan };
    let record = schedule.sign(operator, mesh);
    let bytes_max = if schedule.term.is_template() { SITE_SCHEDULE_BYTES_MAX } else { SCHEDULE_BYTES_MAX };
    if record.len() > bytes_max {
        let what = format!("the schedule has {} bytes, and the limit is {bytes_max}", record.len());
        return Err(Failure::new(what)
            .fix("shorten the job's arguments and environment variables, or pass them as input"));
    }
    client.post_bytes("/v1/records", record.into()).await?;
    let spinner = output::spinner();
    spinner.set_message("waiting for the coordinators");
    let confirmed = wait_until_confirmed(client, &schedule).await;
    spinner.finish_and_clear();
    confirmed
}

async fn wait_until_confirmed(client: &Client, schedule: &Schedule) -> Result<ScheduleView, Failure> {
    let (name, started) = (&schedule.name, Instant::now());
    loop {
        let view: ScheduleView = client.get(&format!("/v1/schedules/{name}")).await?;
        if view.generation > Some((Wall(schedule.term.generation) + FUTURE_MIN).0) {
            let what = format!("another key changed the schedule {name} while the clocks were ahead");
            return Err(
                Failure::new(what).fix("repeat the command with that key, which `orbweave audit` names")
            );
        } else if view.generation != Some(schedule.term.generation) {
            let what = format!("another command changed the schedule {name} at the same time");
            return Err(Failure::new(what).fix("see `orbweave schedule ls`"));
        }
        if view.confirmed && (view.timing.is_none() || view.next_tick_ms.is_some()) {
            return Ok(view);
        }
        if started.elapsed() >= CONFIRMATION_TIMEOUT {
            print_problems(&view);
            let what = format!(
                "the change of {name} is stored, but its coordinators ({}) have not confirmed it",
                view.coordinators.join(", ")
            );
            return Err(Failure::new(what).fix("it takes effect once they do: see `orbweave doctor`"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn list(client: &Client, args: ListArgs) -> Result<(), Failure> {
    let all: Vec<ScheduleView> = client.get("/v1/schedules").await?;
    if args.output.format == Format::Json {
        return output::print_json(&all);
    }
    if all.is_empty() {
        output::note("No schedules in this mesh; create one with `orbweave schedule set`");
        return Ok(());
    }
    let row = |schedule: &ScheduleView| {
        let text = |text: Option<&str>| cell(output::sanitise_for_terminal(text.unwrap_or("-")), None);
        let timing = |field: fn(&Timing) -> &str| text(schedule.timing.as_ref().map(field));
        let next = calendar_of(schedule).zip(schedule.next_tick_ms).map(|(of, tick)| of.format(Wall(tick)));
        let problems = schedule.problems.len();
        vec![
            text(Some(schedule.name.as_str())),
            timing(|timing| &timing.cron),
            timing(|timing| &timing.time_zone),
            timing(|timing| &timing.missed),
            timing(|timing| &timing.overlap),
            text(schedule.zone.as_deref()),
            text(next.as_deref()),
            text(schedule.last_job.as_ref().map(|job| job.as_str())),
            cell(problems.to_string(), (problems > 0).then_some(TextColour::Red)),
        ]
    };
    let header =
        ["NAME", "CRON", "TIME ZONE", "MISSED", "OVERLAP", "ZONE", "NEXT TICK", "LAST JOB", "PROBLEMS"];
    output::print(&format_table(&header, all.iter().map(row).collect()))?;
    all.iter().for_each(print_problems);
    Ok(())
}

fn calendar_of(schedule: &ScheduleView) -> Option<Calendar> {
    schedule.timing.as_ref().and_then(|timing| Calendar::new(&timing.cron, &timing.time_zone).ok())
}

fn print_problems(schedule: &ScheduleView) {
    for problem in &schedule.problems {
        let fix = problem.fix.as_ref().map(|fix| format!("; {fix}")).unwrap_or_default();
        output::warn(&output::sanitise_for_terminal(&format!("{}{fix}", problem.what)));
    }
}
