//! Plots the distribution of the jobs' time to result, with one panel per percentage of failing passes.

use super::axis::round_to_tenth;
use super::style::STYLE_SHEET;
use crate::fleet::{Comparison, Condition, Score};
use std::time::Duration;
use svg::node::element::path::Data;
use svg::node::element::{Group, Line, Path, Rectangle, Style, Text};
use svg::{Document, Node};

/// Size of a panel's plotting area, in pixels.
const PANEL_SIZE: (f64, f64) = (380.0, 240.0);
const MARGIN: f64 = 56.0;
const PANEL_TOP: f64 = 84.0;
/// The grid lines of the logarithmic time axis, which starts at one minute. Each doubles the one before.
const TICK_LABELS: [&str; 10] = ["1", "2", "4", "8", "16", "32", "64", "128", "256", "512"];
/// The CSS class of each curve, in the order of [`Condition::scores`].
const CURVE_CLASSES: [&str; 3] = ["wanted", "mean", "busiest"];

/// Renders a comparison as an SVG document.
pub fn render_time_to_result(comparison: &Comparison) -> String {
    let Comparison { satellites, stations, jobs, conditions, .. } = comparison;
    let width = (PANEL_SIZE.0 + MARGIN) * conditions.len() as f64 + MARGIN / 2.0;
    let height = PANEL_TOP + PANEL_SIZE.1 + 116.0;
    let mut document = Document::new()
        .set("viewBox", (0.0, 0.0, width, height))
        .set("width", width)
        .add(Style::new(format!("{STYLE_SHEET}.mean, .busiest {{ stroke-width: 2.5; }}\n")))
        .add(Rectangle::new().set("class", "ground").set("width", width).set("height", height))
        .add(text(
            MARGIN,
            26.0,
            "title",
            format!("{jobs} jobs on {satellites} satellites with {stations} stations"),
        ))
        .add(text(MARGIN, 44.0, "muted", "Share of the feasible jobs whose result is on the ground".into()));
    for (k, condition) in conditions.iter().enumerate() {
        let left = MARGIN + (PANEL_SIZE.0 + MARGIN) * k as f64;
        document.append(panel(condition, *jobs).set("transform", format!("translate({left} {PANEL_TOP})")));
    }
    document.to_string()
}

fn panel(condition: &Condition, jobs: usize) -> Group {
    let (width, height) = PANEL_SIZE;
    let heading = match condition.failing_percent {
        0 => "All passes work".to_owned(),
        percent => format!("{percent} % of passes fail"),
    };
    let mut group = Group::new()
        .add(text(0.0, -10.0, "head", format!("{heading}: {} feasible jobs", condition.feasible_jobs)))
        .add(Rectangle::new().set("class", "panel").set("width", width).set("height", height))
        .add(text(width / 2.0, height + 32.0, "muted middle", "minutes since submission".into()));
    for (k, label) in TICK_LABELS.into_iter().enumerate() {
        let x = x_position(Duration::from_secs(60 << k));
        group.append(line("grid", (x, 0.0), (x, height)));
        group.append(text(x, height + 15.0, "muted middle", label.into()));
    }
    for percent in [0, 25, 50, 75, 100] {
        let y = y_position(percent, 100);
        group.append(line("grid", (0.0, y), (width, y)));
        group.append(text(-6.0, y + 4.0, "muted right", format!("{percent} %")));
    }
    // The oracle's dashed curve is drawn last, so that it stays visible where the scheduler's coincides.
    for (k, ((name, score), class)) in condition.scores().into_iter().zip(CURVE_CLASSES).enumerate().rev() {
        group.append(Path::new().set("class", class).set("d", curve(score, condition.feasible_jobs)));
        let y = height + 58.0 + 18.0 * k as f64;
        let median = score.median_s.map_or("none".to_owned(), |s| format!("{:.1} min", s / 60.0));
        group.append(line(class, (0.0, y - 4.0), (24.0, y - 4.0)));
        group.append(text(32.0, y, "head", name.into()));
        group.append(text(
            108.0,
            y,
            "legend",
            format!("median {median}, {} of {jobs} deadlines met", score.deadlines_met),
        ));
    }
    group
}

fn curve(score: &Score, jobs: usize) -> Data {
    let mut data = Data::new().move_to((0.0, PANEL_SIZE.1));
    for (k, time) in score.times.iter().enumerate().take_while(|(_, time)| x_position(**time) <= PANEL_SIZE.0)
    {
        data = data.horizontal_line_to(x_position(*time)).vertical_line_to(y_position(k + 1, jobs));
    }
    data.horizontal_line_to(PANEL_SIZE.0)
}

fn x_position(time: Duration) -> f64 {
    // Repeated squaring gives the binary logarithm with the same bits on every machine.
    let (mut rest, mut doublings, mut digit) = ((time.as_secs_f64() / 60.0).max(1.0), 0.0, 1.0);
    for _ in 0..16 {
        while rest >= 2.0 {
            (rest, doublings) = (rest / 2.0, doublings + digit);
        }
        (rest, digit) = (rest * rest, digit / 2.0);
    }
    round_to_tenth(PANEL_SIZE.0 * doublings / (TICK_LABELS.len() - 1) as f64)
}

fn y_position(count: usize, total: usize) -> f64 {
    round_to_tenth(PANEL_SIZE.1 * (1.0 - count as f64 / total.max(1) as f64))
}

fn text(x: f64, y: f64, class: &str, content: String) -> Text {
    Text::new(content).set("x", x).set("y", y).set("class", class)
}

fn line(class: &str, from: (f64, f64), to: (f64, f64)) -> Line {
    Line::new().set("class", class).set("x1", from.0).set("y1", from.1).set("x2", to.0).set("y2", to.1)
}
