//! Colours and fonts. The Okabe-Ito palette is distinguishable with red-green colour blindness, and each
//! colour is legible on both light and dark backgrounds.

use super::recording::HostState;

/// The CSS style sheet of a plot.
pub(super) const STYLE_SHEET: &str = "
text { font: 11px system-ui, 'DejaVu Sans', sans-serif; fill: #1f2328; }
.title { font-size: 15px; font-weight: 600; }
.head { font-size: 12px; font-weight: 600; }
.muted { fill: #656d76; }
.right { text-anchor: end; }
.middle { text-anchor: middle; }
.ground { fill: #ffffff; }
.panel { fill: #f6f8fa; }
.grid { stroke: #d0d7de; stroke-width: 1; }
.phase { stroke: #656d76; stroke-width: 1; stroke-dasharray: 4 3; }
.violation { stroke: #d4002a; stroke-width: 2; }
.right-view { fill: #56b4e9; }
.wrong-view { fill: #e69f00; }
.lost-view { fill: #d55e00; }
.doubts { fill: #b8609a; }
.frozen { fill: #7d858f; }
.off { fill: #d8dee4; }
.band { fill: #e69f00; fill-opacity: 0.45; }
.bad { stroke: #d55e00; stroke-width: 2; }
.good { stroke: #009e73; stroke-width: 2; }
.people { stroke: #0072b2; stroke-width: 2; }
.running { fill: #56b4e9; fill-opacity: 0.75; }
.wanted { fill: none; stroke: #1f2328; stroke-width: 1.5; stroke-dasharray: 5 3; }
.mean { fill: none; stroke: #0072b2; stroke-width: 1.5; }
.busiest { fill: none; stroke: #e69f00; stroke-width: 1; }
.recovery { stroke: #d55e00; stroke-width: 1.5; }
.dot { fill: #d55e00; }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3; }
.muted { fill: #9198a1; }
.ground { fill: #0d1117; }
.panel { fill: #151b23; }
.grid { stroke: #30363d; }
.phase { stroke: #9198a1; }
.violation { stroke: #ff5c74; }
.frozen { fill: #848d97; }
.off { fill: #2a313a; }
.people { stroke: #56b4e9; }
.mean { stroke: #56b4e9; }
.wanted { stroke: #e6edf3; }
}
";

/// Returns the CSS class for a host's state.
pub(super) const fn host_state_css_class(state: HostState) -> &'static str {
    match state {
        HostState::AccurateView => "right-view",
        HostState::InaccurateView => "wrong-view",
        HostState::VeryInaccurateView => "lost-view",
        HostState::IsolationSuspected => "doubts",
        HostState::Frozen => "frozen",
        HostState::Off => "off",
    }
}

/// Returns the legend label for a host's state.
pub(super) const fn state_label(state: HostState) -> &'static str {
    match state {
        HostState::AccurateView => "accurate view",
        HostState::InaccurateView => "view wrong for some hosts",
        HostState::VeryInaccurateView => "view wrong for over 25 %",
        HostState::IsolationSuspected => "suspects isolation",
        HostState::Frozen => "frozen",
        HostState::Off => "off",
    }
}

/// All host states, in the order of the legend.
pub(super) const LEGEND_STATES: [HostState; 6] = [
    HostState::AccurateView,
    HostState::InaccurateView,
    HostState::VeryInaccurateView,
    HostState::IsolationSuspected,
    HostState::Frozen,
    HostState::Off,
];
