//! `why`: why a replica is where it is, or nowhere.

use crate::args::WhyArgs;
use crate::client::naming::{no_workload, workload};
use crate::logs::follow::{Names, event_line, names, troubles};
use crate::output::{self, Format, Paint, cell, named, table};
use orbweave_api::Client;
use orbweave_api::types::{InstanceView, NodeRef, Phase, PlaceView, Why};
use orbweave_failure::Failure;

/// Asks about the slot, or about the first one that does not run.
pub async fn run(client: &Client, args: WhyArgs) -> Result<(), Failure> {
    let name = &args.what.workload;
    let Some(known) = workload(client, name).await?.map(|known| known.workload) else {
        return Err(no_workload(client, name).await);
    };
    let slot = match args.what.slot {
        Some(slot) => slot,
        None => {
            let mut instances: Vec<InstanceView> = client.get("/v1/instances").await?;
            instances.retain(|i| i.workload == *name);
            instances.retain(|i| !matches!(i.phase, Phase::Draining | Phase::Elsewhere));
            first_idle(&instances)
        }
    };
    let mut why: Why = client.get(&format!("/v1/workloads/{name}/why?slot={slot}")).await?;
    let is_wanted = known.on_each_node || slot < known.replicas;
    if args.what.slot.is_some() && !is_wanted && why.keeper.is_none() {
        return Err(Failure::new(why.answer));
    }
    if !why.claims.iter().any(|claim| claim.phase == Phase::Running) {
        let mut troubles = troubles(client, name).await?;
        troubles.retain(|event| event.slot.is_none_or(|of| of == slot));
        why.last_failure = troubles.pop();
    }
    match args.output.format {
        Format::Json => output::say_json(&why),
        Format::Text => output::say(&text(&why, &names(client).await?)),
    }
}

/// The first slot that nobody runs, or else the first.
fn first_idle(instances: &[InstanceView]) -> u32 {
    let runs = |slot| instances.iter().any(|i| i.slot == slot && i.phase == Phase::Running);
    instances.iter().map(|i| i.slot).filter(|slot| !runs(*slot)).min().unwrap_or(0)
}

fn text(why: &Why, names: &Names) -> String {
    let mut text = format!("{}\n", why.answer);
    if let Some(event) = &why.last_failure {
        let event = event_line(event, names, output::colour_on_stdout());
        text.push_str(&format!("What last went wrong: {event}\n"));
    }
    if why.keeper.is_none() {
        let placers: Vec<&str> = why.placers.iter().map(|node| &*node.name).collect();
        let acts = why.acts_in_ms.map(|ms| format!("; the node that answers, in {}", output::age(ms)));
        let acts = acts.unwrap_or_default();
        if !placers.is_empty() {
            text.push_str(&format!("Placed by {}, the first that can{acts}\n", placers.join(", ")));
        }
    }
    if !why.places.is_empty() {
        if why.keeper.is_some() {
            text.push_str("Scores count when it is placed anew or handed over\n");
        }
        let rows = why.places.iter().map(|place| row(place, why.keeper.as_ref())).collect();
        text.push('\n');
        text.push_str(&table(&["NODE", "FITS", "SCORE", "OTHERS", "WHY"], rows));
    }
    text
}

fn row(place: &PlaceView, keeper: Option<&NodeRef>) -> Vec<comfy_table::Cell> {
    let keeps = keeper.is_some_and(|keeper| keeper.id == place.node.id);
    let (fits, paint) = match place.fits {
        true => ("yes", Paint::Green),
        false => ("no", Paint::Yellow),
    };
    let shares: Vec<String> = place.shares.iter().map(|(term, value)| format!("{term} {value:+}")).collect();
    let why = match (keeps || place.fits, shares.is_empty()) {
        (true, false) => format!("{} ({})", place.text, shares.join(", ")),
        _ => place.text.clone(),
    };
    vec![
        cell(named(&place.node.name, &place.node.id.short()), keeps.then_some(Paint::Green)),
        cell(fits, Some(paint)),
        cell(place.score.map_or("-".to_owned(), |score| score.to_string()), None),
        cell(place.held.to_string(), None),
        cell(why, None),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::NodeId;

    fn instance(slot: u32, phase: Phase) -> InstanceView {
        InstanceView {
            workload: "w".parse().unwrap(),
            slot,
            node: Some(NodeId([1; 32])),
            node_name: String::new(),
            phase,
            elsewhere_runs: false,
            epoch: 1,
            since_ms: 0,
            generation: None,
            instance: None,
            note: String::new(),
        }
    }

    #[test]
    fn without_a_slot_the_first_that_does_not_run_is_meant() {
        let running = instance(0, Phase::Running);
        assert_eq!(first_idle(&[running.clone(), instance(1, Phase::Starting)]), 1);
        assert_eq!(first_idle(&[instance(0, Phase::Starting), running.clone()]), 0, "one of two runs it");
        assert_eq!(first_idle(&[]), 0);
    }
}
