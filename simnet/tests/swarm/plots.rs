//! Tests of the SVG plots of runs.

use crate::run_options;
use orbweave_simnet::{Run, Schedule, plot};
use svg::parser::Event;

fn random_schedule(seed: u64) -> Schedule {
    let options = run_options(6, 120);
    Schedule::draw(seed, options.nodes, &options.faults)
}

#[test]
fn plot_is_determined_by_the_seed() {
    let picture = |seed| plot::story(random_schedule(seed), seed).svg;
    let first = picture(4);
    assert_eq!(first, picture(4));
    assert_ne!(first, picture(5));
}

#[test]
fn plotting_does_not_change_the_run() {
    assert_eq!(
        plot::story(random_schedule(4), 4).report.trace,
        Run::of(random_schedule(4), 4).execute().trace
    );
}

#[test]
fn plot_labels_its_hosts_workloads_units_and_colours() {
    let svg = plot::story(random_schedule(4), 4).svg;
    let mut words = String::new();
    for event in svg::read(&svg).expect("the plot is valid SVG") {
        match event {
            Event::Error(error) => panic!("{error}"),
            Event::Text(text) => words.extend([text, "\n"]),
            _ => {}
        }
    }
    let all = ["node-0", "node-5", "app-0", "virtual time", "60 s", "kB/s", "accurate view", "healed"];
    for word in all {
        assert!(words.contains(word), "the plot does not contain {word}:\n{words}");
    }
}
