//! Draws the panels of a plot, stacked vertically.

use super::axis::{LEFT_MARGIN, PLOT_WIDTH, RIGHT_MARGIN, TimeAxis, VerticalScale, round_to_tenth};
use super::marks::{EventMarker, event_rows};
use super::recording::{HostState, RunRecording, Timestamped};
use super::style::{LEGEND_STATES, STYLE_SHEET, host_state_css_class, state_label};
use crate::run::{Recovery, Report};
use crate::schedule::Schedule;
use std::collections::BTreeMap;
use svg::node::element::path::Data;
use svg::node::element::{Circle, Group, Line, Path, Rectangle, Style, Text, Title};
use svg::{Document, Node};

/// Height of a panel's heading, in pixels.
const HEADING_HEIGHT: f64 = 22.0;
const PANEL_GAP: f64 = 18.0;
/// Height of a line chart panel.
const CHART_HEIGHT: f64 = 110.0;
/// Height of one workload's row.
const WORKLOAD_ROW_HEIGHT: f64 = 36.0;
const PLOTTED_WORKLOADS_MAX: usize = 16;
/// Target total height of all host rows in the membership panel, in pixels. Each row's height is clamped to
/// `HOST_ROW_HEIGHT_RANGE`.
const HOST_ROWS_TOTAL_HEIGHT: f64 = 420.0;
const HOST_ROW_HEIGHT_RANGE: (f64, f64) = (3.0, 15.0);
/// Height of a host row's label, in pixels. If rows are shorter than this, only some of them are labelled.
const HOST_ROW_LABEL_HEIGHT: f64 = 11.0;
/// Height of a chart that has no data.
const EMPTY_CHART_HEIGHT: f64 = 14.0;
/// Width in pixels of the label that marks the start of a phase, such as "healed" or "converged".
const PHASE_LABEL_WIDTH: f64 = 62.0;
/// Number of samples over which traffic is averaged.
const TRAFFIC_WINDOW_SAMPLES: usize = 5;

/// Renders a run as an SVG document.
pub(super) fn render_svg(schedule: &Schedule, report: &Report, recording: &RunRecording) -> String {
    let end_ms = (report.virtual_s * 1_000.0) as u64;
    let mut page = PlotBuilder {
        time_axis: TimeAxis { end_ms },
        cursor_y: 0.0,
        panel_y_ranges: Vec::new(),
        background: Group::new(),
        foreground: Group::new(),
    };
    page.draw_title(report);
    page.draw_events(schedule, recording);
    page.draw_membership(schedule, recording);
    page.draw_workloads(recording);
    page.draw_traffic(recording);
    page.draw_recoveries(report);
    page.finish(schedule, report)
}

/// A plot under construction, drawn from top to bottom.
struct PlotBuilder {
    time_axis: TimeAxis,
    cursor_y: f64,
    /// The top and bottom y coordinates of each panel.
    panel_y_ranges: Vec<(f64, f64)>,
    /// The background layer, which holds the panels and the grid.
    background: Group,
    foreground: Group,
}

impl PlotBuilder {
    fn draw_title(&mut self, report: &Report) {
        let Report { scenario, seed, nodes, virtual_s, .. } = report;
        self.draw_text(LEFT_MARGIN, 26.0, "title", format!("{scenario}, seed {seed}"));
        let rest = match (&report.unconverged, report.converged_after) {
            (Some(why), _) => format!("did not converge: {why}"),
            (None, Some(took)) => format!("converged {:.1} s after healing", took.as_secs_f64()),
            (None, None) => "stopped at the first violation".to_owned(),
        };
        let violations = match report.violations.len() {
            0 => "no violation".to_owned(),
            count => format!("{count} violations (red lines)"),
        };
        let label = format!("{nodes} hosts, {virtual_s:.0} s of virtual time; {violations}; {rest}");
        self.draw_text(LEFT_MARGIN, 44.0, "muted", label);
        self.cursor_y = 60.0;
    }

    /// Starts a panel and returns the y coordinate of its content.
    fn start_panel(&mut self, name: &str, height: f64, legend: &[(&'static str, &str)]) -> f64 {
        self.cursor_y += HEADING_HEIGHT;
        self.draw_text(LEFT_MARGIN, self.cursor_y - 7.0, "head", name);
        let mut right = PLOT_WIDTH - RIGHT_MARGIN;
        for (class, label) in legend.iter().rev() {
            // Characters are about six pixels wide.
            right -= label.chars().count() as f64 * 6.0;
            self.draw_text(right, self.cursor_y - 7.0, "muted", *label);
            right -= 15.0;
            self.foreground.append(legend_swatch(class, right, self.cursor_y - 16.0));
            right -= 14.0;
        }
        let top = self.cursor_y;
        self.background.append(svg_rectangle(
            "panel",
            LEFT_MARGIN,
            top,
            PLOT_WIDTH - LEFT_MARGIN - RIGHT_MARGIN,
            height,
        ));
        for s in self.time_axis.ticks() {
            let x = self.time_axis.x_position(s * 1_000);
            self.background.append(svg_line("grid", (x, top), (x, top + height)));
        }
        self.cursor_y += height + PANEL_GAP;
        self.panel_y_ranges.push((top, top + height));
        top
    }

    fn draw_events(&mut self, schedule: &Schedule, recording: &RunRecording) {
        const ROW_HEIGHT: f64 = 17.0;
        let rows = event_rows(schedule, recording);
        let legend = [
            ("bad", "fault"),
            ("good", "repair"),
            ("people", "operator action"),
            ("band", "a link is cut or degraded"),
        ];
        let top = self.start_panel("Events", ROW_HEIGHT * rows.len() as f64, &legend);
        let bands =
            [("links", &recording.link_cut_changes), ("link quality", &recording.link_degradation_changes)];
        for ((name, all), y) in rows.into_iter().zip((0..).map(|k| top + ROW_HEIGHT * f64::from(k))) {
            self.draw_text(LEFT_MARGIN - 8.0, y + 12.5, "right", name);
            for (_, changes) in bands.iter().filter(|(row, _)| *row == name) {
                self.draw_interval_bars(changes, |on| on.then_some("band"), y + 2.0, ROW_HEIGHT - 4.0);
            }
            for EventMarker { at_ms, css_class: class, tooltip: label } in all {
                let x = self.time_axis.x_position(at_ms);
                let tick = svg_line(class, (x, y + 3.0), (x, y + ROW_HEIGHT - 3.0));
                self.foreground
                    .append(tick.add(Title::new(format!("{:.1} s: {label}", at_ms as f64 / 1_000.0))));
            }
        }
    }

    fn draw_membership(&mut self, schedule: &Schedule, recording: &RunRecording) {
        let names = schedule.host_names();
        let lane = (HOST_ROWS_TOTAL_HEIGHT / names.len().max(1) as f64)
            .clamp(HOST_ROW_HEIGHT_RANGE.0, HOST_ROW_HEIGHT_RANGE.1);
        let legend = LEGEND_STATES.map(|state| (host_state_css_class(state), state_label(state)));
        let name =
            format!("Membership: how accurately each of {} hosts sees which others are up", names.len());
        // The legend has a line of its own.
        self.draw_text(LEFT_MARGIN, self.cursor_y + HEADING_HEIGHT - 7.0, "head", name);
        self.cursor_y += HEADING_HEIGHT - 5.0;
        let top = self.start_panel("", lane * names.len() as f64, &legend);
        let every = (HOST_ROW_LABEL_HEIGHT / lane).ceil() as usize;
        for (i, (name, changes)) in names.iter().zip(&recording.host_states).enumerate() {
            let y = top + lane * i as f64;
            if i % every.max(1) == 0 {
                self.draw_text(LEFT_MARGIN - 8.0, y + lane / 2.0 + 4.0, "right", name);
            }
            let gap = if lane > 5.0 { 1.0 } else { 0.0 };
            self.draw_interval_bars(
                changes,
                |state: HostState| Some(host_state_css_class(state)),
                y,
                lane - gap,
            );
        }
    }

    /// Draws a bar for each interval between two changes, styled by the value during that interval.
    fn draw_interval_bars<T: Copy>(
        &mut self,
        changes: &[Timestamped<T>],
        class: impl Fn(T) -> Option<&'static str>,
        y: f64,
        height: f64,
    ) {
        // One path per class is much shorter than one rectangle per interval.
        let mut paths: BTreeMap<&'static str, Data> = BTreeMap::new();
        for (at, (from, value)) in changes.iter().enumerate() {
            let until = changes.get(at + 1).map_or(self.time_axis.end_ms, |(next, _)| *next);
            let Some(class) = class(*value) else { continue };
            let (from, until) = (self.time_axis.x_position(*from), self.time_axis.x_position(until));
            let path = paths.remove(class).unwrap_or_default().move_to((from, round_to_tenth(y)));
            let path = path.horizontal_line_to(until).vertical_line_by(round_to_tenth(height));
            paths.insert(class, path.horizontal_line_to(from).close());
        }
        for (class, data) in paths {
            self.foreground.append(svg_path(class, data));
        }
    }

    fn draw_workloads(&mut self, recording: &RunRecording) {
        let count = recording.running_and_desired_replicas.len().min(PLOTTED_WORKLOADS_MAX);
        let legend = [("running", "running replicas"), ("wanted", "desired replicas")];
        let more = recording.running_and_desired_replicas.len() - count;
        let name =
            if more == 0 { "Replicas".to_owned() } else { format!("Replicas ({more} more workloads)") };
        let top = self.start_panel(&name, WORKLOAD_ROW_HEIGHT * count.max(1) as f64, &legend);
        for ((name, changes), k) in recording.running_and_desired_replicas.iter().zip(0..count as u32) {
            let max = changes.iter().map(|(_, (runs, wanted))| *runs.max(wanted)).max().unwrap_or(0).max(1);
            let bottom = top + WORKLOAD_ROW_HEIGHT * f64::from(k + 1) - 2.0;
            let scale = VerticalScale {
                bottom_y: bottom,
                height: WORKLOAD_ROW_HEIGHT - 10.0,
                max_value: u64::from(max),
            };
            self.draw_text(LEFT_MARGIN - 8.0, bottom - 15.0, "right", name);
            self.draw_text(LEFT_MARGIN - 8.0, bottom - 2.0, "right muted", format!("0 to {max}"));
            self.background.append(svg_line(
                "grid",
                (LEFT_MARGIN, bottom),
                (PLOT_WIDTH - RIGHT_MARGIN, bottom),
            ));
            let mut running = step_chart_path(self.time_axis, scale, changes, |(runs, _)| runs);
            if let Some((first, _)) = changes.first() {
                running = running
                    .line_to((PLOT_WIDTH - RIGHT_MARGIN, bottom))
                    .line_to((self.time_axis.x_position(*first), bottom));
            }
            self.foreground.append(svg_path("running", running.close()));
            self.foreground.append(svg_path(
                "wanted",
                step_chart_path(self.time_axis, scale, changes, |(_, wanted)| wanted),
            ));
        }
    }

    fn draw_traffic(&mut self, recording: &RunRecording) {
        let rates = send_rates(&recording.bytes_sent);
        let max = rates.iter().map(|(_, (_, busiest))| *busiest).max().unwrap_or(0).max(1);
        let legend = [("mean", "mean of all hosts"), ("busiest", "the busiest host")];
        let top = self.start_panel(
            "Traffic sent, in bytes per host per second, including all overhead",
            CHART_HEIGHT,
            &legend,
        );
        let scale =
            VerticalScale { bottom_y: top + CHART_HEIGHT, height: CHART_HEIGHT - 8.0, max_value: max };
        self.draw_value_axis(scale, |value| match value {
            0 => "0 B/s".to_owned(),
            value if value % 1_000 == 0 => format!("{} kB/s", value / 1_000),
            value => format!("{value} B/s"),
        });
        let curve = |select: fn(&(u64, u64)) -> u64| {
            let mut points = rates
                .iter()
                .map(|(at, rate)| (self.time_axis.x_position(*at), scale.y_position(select(rate))));
            let first = points.next().unwrap_or((LEFT_MARGIN, scale.bottom_y));
            points.fold(Data::new().move_to(first), Data::line_to)
        };
        let (busiest, mean) = (curve(|(_, busiest)| *busiest), curve(|(mean, _)| *mean));
        self.foreground.append(svg_path("busiest", busiest));
        self.foreground.append(svg_path("mean", mean));
    }

    fn draw_recoveries(&mut self, report: &Report) {
        let max = report.recoveries.iter().map(|recovery| recovery.ms).max().unwrap_or(0).max(1_000);
        let legend = [("recovery", "a replica whose host failed, at the time of failure")];
        let heading = match (report.recovery_ms.p50, report.recovery_ms.p99) {
            (Some(p50), Some(p99)) => format!(
                "Recovery time in seconds: {:.1} (median), {:.1} (p99)",
                p50 as f64 / 1_000.0,
                p99 as f64 / 1_000.0
            ),
            _ => "Recovery: no replica was lost and restarted".to_owned(),
        };
        if report.recoveries.is_empty() {
            self.start_panel(&heading, EMPTY_CHART_HEIGHT, &[]);
            return;
        }
        let top = self.start_panel(&heading, CHART_HEIGHT, &legend);
        let scale =
            VerticalScale { bottom_y: top + CHART_HEIGHT, height: CHART_HEIGHT - 8.0, max_value: max };
        self.draw_value_axis(scale, |ms| format!("{} s", ms as f64 / 1_000.0));
        for Recovery { ms, slot, at_ms } in &report.recoveries {
            let (x, y) = (self.time_axis.x_position(*at_ms), scale.y_position(*ms));
            self.foreground.append(svg_line("recovery", (x, scale.bottom_y), (x, y)));
            let (died_s, took_s) = (*at_ms as f64 / 1e3, *ms as f64 / 1e3);
            let label = format!("{slot}: failed at {died_s:.1} s, recovered after {took_s:.1} s");
            let dot = Circle::new().set("class", "dot").set("cx", x).set("cy", y).set("r", 2.5);
            self.foreground.append(dot.add(Title::new(label)));
        }
    }

    fn draw_value_axis(&mut self, scale: VerticalScale, label: impl Fn(u64) -> String) {
        for value in scale.ticks() {
            let y = scale.y_position(value);
            self.background.append(svg_line("grid", (LEFT_MARGIN, y), (PLOT_WIDTH - RIGHT_MARGIN, y)));
            self.draw_text(LEFT_MARGIN - 8.0, y + 4.0, "right muted", label(value));
        }
    }

    fn draw_text(&mut self, x: f64, y: f64, class: &str, label: impl Into<String>) {
        let text =
            Text::new(label).set("x", round_to_tenth(x)).set("y", round_to_tenth(y)).set("class", class);
        self.foreground.append(text);
    }

    /// Draws a vertical line at one point in time across all panels.
    fn draw_time_marker(&mut self, class: &str, at_ms: u64, label: &str) {
        let x = self.time_axis.x_position(at_ms);
        for (top, bottom) in &self.panel_y_ranges {
            let mark = svg_line(class, (x, *top), (x, *bottom));
            self.foreground.append(mark.add(Title::new(label)));
        }
    }

    fn finish(mut self, schedule: &Schedule, report: &Report) -> String {
        let bottom = self.cursor_y - PANEL_GAP;
        for s in self.time_axis.ticks() {
            self.draw_text(
                self.time_axis.x_position(s * 1_000),
                bottom + 16.0,
                "middle muted",
                format!("{s} s"),
            );
        }
        self.draw_text(LEFT_MARGIN - 30.0, bottom + 16.0, "right muted", "virtual time");
        let healed_ms = schedule.faults_end_ms();
        let converged_ms = report.converged_after.map(|took| healed_ms + took.as_millis() as u64);
        // The two markers may be close together, so one is labelled on its left and the other on its right.
        let moments = [(Some(healed_ms), "healed", "right"), (converged_ms, "converged", "left")];
        for (at, label, class) in moments {
            if let Some(at) = at.filter(|at| *at <= self.time_axis.end_ms) {
                self.draw_time_marker("phase", at, label);
                let x = self.time_axis.x_position(at).min(PLOT_WIDTH - PHASE_LABEL_WIDTH);
                self.draw_text(x, bottom + 31.0, class, label);
            }
        }
        for violation in &report.violations {
            self.draw_time_marker("violation", violation.at_ms, &violation.to_string());
        }
        let height = bottom + 42.0;
        let page = Document::new()
            .set("viewBox", (0, 0, PLOT_WIDTH, height))
            .set("width", PLOT_WIDTH)
            .set("height", height)
            .set("role", "img")
            .add(Title::new(format!("{}, seed {}", report.scenario, report.seed)))
            .add(Style::new(STYLE_SHEET))
            .add(svg_rectangle("ground", 0.0, 0.0, PLOT_WIDTH, height))
            .add(self.background)
            .add(self.foreground);
        format!("{page}\n")
    }
}

/// Returns the legend swatch for a CSS class.
fn legend_swatch(class: &str, x: f64, y: f64) -> Box<dyn Node> {
    match class {
        "bad" | "good" | "people" => Box::new(svg_line(class, (x + 6.0, y), (x + 6.0, y + 11.0))),
        "wanted" | "mean" | "busiest" | "recovery" => {
            Box::new(svg_line(class, (x - 2.0, y + 6.0), (x + 11.0, y + 6.0)))
        }
        _ => Box::new(svg_rectangle(class, x, y, 11.0, 11.0)),
    }
}

fn svg_rectangle(class: &str, x: f64, y: f64, width: f64, height: f64) -> Rectangle {
    let at = Rectangle::new().set("class", class).set("x", round_to_tenth(x)).set("y", round_to_tenth(y));
    at.set("width", round_to_tenth(width)).set("height", round_to_tenth(height))
}

fn svg_line(class: &str, from: (f64, f64), to: (f64, f64)) -> Line {
    let line =
        Line::new().set("class", class).set("x1", round_to_tenth(from.0)).set("y1", round_to_tenth(from.1));
    line.set("x2", round_to_tenth(to.0)).set("y2", round_to_tenth(to.1))
}

fn svg_path(class: &str, data: Data) -> Path {
    Path::new().set("class", class).set("d", data)
}

/// Returns the path of a step chart, in which each value lasts until the next change.
fn step_chart_path<T: Copy>(
    time: TimeAxis,
    scale: VerticalScale,
    changes: &[Timestamped<T>],
    select: impl Fn(T) -> u32,
) -> Data {
    let mut data = Data::new();
    for (k, (at, value)) in changes.iter().enumerate() {
        let (x, y) = (time.x_position(*at), scale.y_position(select(*value).into()));
        data = if k == 0 { data.move_to((x, y)) } else { data.horizontal_line_to(x).vertical_line_to(y) };
    }
    data.horizontal_line_to(PLOT_WIDTH - RIGHT_MARGIN)
}

/// Returns the send rates in bytes per second for each averaging window: the mean rate over all hosts, and
/// the rate of the busiest host.
fn send_rates(sent: &[Timestamped<Vec<u64>>]) -> Vec<Timestamped<(u64, u64)>> {
    let samples: Vec<&Timestamped<Vec<u64>>> = sent.iter().step_by(TRAFFIC_WINDOW_SAMPLES).collect();
    let between = |((from, before), (until, after)): (&Timestamped<Vec<u64>>, &Timestamped<Vec<u64>>)| {
        let millis = until.checked_sub(*from).filter(|millis| *millis > 0)?;
        let each: Vec<u64> = after
            .iter()
            .zip(before)
            .map(|(after, before)| after.saturating_sub(*before).saturating_mul(1_000) / millis)
            .collect();
        let mean = each.iter().sum::<u64>() / each.len().max(1) as u64;
        Some((*until, (mean, each.into_iter().max().unwrap_or(0))))
    };
    samples.iter().zip(samples.iter().skip(1)).filter_map(|(a, b)| between((a, b))).collect()
}
