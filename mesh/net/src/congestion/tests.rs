//! Tests of the congestion controller with real QUIC connections, in virtual time.

use super::harness::{Policer, Simulation, link_model};
use super::restart_controller;
use crate::limit::{BLOB_FETCHES_PER_PEER_MAX, LINK_WINDOW_BYTES, SEND_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use orbweave_links::LinkModel;
use quinn::congestion::{BbrConfig, ControllerFactory, CubicConfig};
use std::sync::Arc;
use std::time::Duration;

const MB: u64 = 1_000_000;
const UNLIMITED_BYTES: u64 = 1 << 40;
/// High-latency links as (RTT in ms, Mbit/s). Both have a bandwidth-delay product of about 1.5 MB.
const LONG_LINKS: [(u64, u64); 2] = [(100, 100), (600, 20)];

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn with_queue(queue_kib: u64, link: LinkModel) -> LinkModel {
    LinkModel { queue_bytes: queue_kib * 1024, ..link }
}

fn with_one_flow(link: LinkModel) -> Simulation {
    let mut sim = Simulation::new(1, link);
    sim.connect_flow();
    sim
}

/// Returns a simulation with flows that start two seconds apart and never stop sending.
fn with_busy_flows(flows: usize, link: LinkModel) -> Simulation {
    let mut sim = Simulation::new(1, link);
    for _ in 0..flows {
        let flow = sim.connect_flow();
        sim.flows[flow].unsent_bytes = UNLIMITED_BYTES;
        sim.run(seconds(2));
    }
    sim
}

fn notify_of_path_change(sim: &mut Simulation) {
    restart_controller(sim.flows[0].sender_connection().congestion_state().clone_box());
}

#[test]
fn a_transfer_fills_a_long_link_despite_random_loss_and_keeps_the_queue_short() {
    for (rtt_ms, mbit_per_s) in LONG_LINKS {
        for loss_ppm in [0, 10_000] {
            let mut sim = with_one_flow(link_model(rtt_ms, mbit_per_s, loss_ppm));
            let share = sim.measure_transfer_goodput(0, 100 * MB) / mbit_per_s as f64;
            let queued = sim.flows[0].heartbeat_delay_percentile(95) - ms(rtt_ms / 2);
            let case = format!("{rtt_ms} ms, {loss_ppm} ppm: share {share:.3}, queued {queued:?}");
            assert!(share > 0.8 && queued < ms(rtt_ms / 2), "{case}");
        }
    }
}

#[test]
fn a_minute_of_heartbeats_neither_inflates_the_window_nor_slows_the_next_transfer() {
    let mut sim = with_one_flow(link_model(100, 100, 10_000));
    sim.run(seconds(60));
    assert!(sim.flows[0].sender_connection().stats().path.cwnd < 50_000);
    let first = sim.measure_transfer_goodput(0, 20 * MB);
    sim.run(seconds(60));
    let second = sim.measure_transfer_goodput(0, 20 * MB);
    assert!(first > 55.0 && second > 70.0, "{first} and {second} Mbit/s");
}

#[test]
fn a_deep_queue_on_a_slow_link_stays_nearly_empty() {
    let mut sim = with_one_flow(link_model(50, 1, 0));
    let goodput = sim.measure_transfer_goodput(0, 4 * MB);
    let worst = sim.flows[0].heartbeat_delay_percentile(100);
    assert!(goodput > 0.88 && worst < ms(600), "{goodput} Mbit/s, {worst:?}");
}

#[test]
fn a_shallow_queue_is_used_without_heavy_loss() {
    let mut sim = with_busy_flows(1, with_queue(32, link_model(100, 50, 0)));
    let (goodput, loss) = (sim.measure_goodput(seconds(8))[0], sim.flows[0].loss_fraction());
    assert!(goodput > 40.0 && loss < 0.06, "{goodput} Mbit/s, loss {loss}");
}

#[test]
fn a_policer_is_used_without_heavy_loss() {
    let mut sim = with_one_flow(link_model(100, 1_000, 0));
    sim.policer = Some(Policer::new(10, 64 * 1024));
    let (goodput, loss) = (sim.measure_transfer_goodput(0, 20 * MB), sim.flows[0].loss_fraction());
    assert!(goodput > 8.0 && loss < 0.08, "{goodput} Mbit/s, loss {loss}");
}

#[test]
fn a_lan_is_filled_and_heartbeats_wait_only_milliseconds() {
    let mut sim = with_one_flow(LinkModel::lan());
    let goodput = sim.measure_transfer_goodput(0, 50 * MB);
    let worst = sim.flows[0].heartbeat_delay_percentile(100);
    assert!(goodput > 900.0 && worst < ms(15), "{goodput} Mbit/s, {worst:?}");
}

#[test]
fn flows_on_one_bottleneck_converge_to_equal_shares_and_a_short_queue() {
    for (flows, shares) in [(2, 0.8..1.2), (6, 0.5..1.5)] {
        let mut sim = with_busy_flows(flows, with_queue(4096, link_model(50, 10, 0)));
        sim.run(seconds(30));
        let goodputs = sim.measure_goodput(seconds(10));
        let fair = 9.5 / flows as f64;
        assert!(goodputs.iter().all(|goodput| shares.contains(&(goodput / fair))), "{goodputs:?}");
        let delay = sim.flows[0].heartbeat_delay_percentile(95);
        assert!(delay < ms(200), "{flows} flows: {delay:?}");
    }
}

#[test]
fn many_flows_on_a_small_queue_back_off() {
    let mut sim = with_busy_flows(8, with_queue(32, link_model(50, 20, 0)));
    let goodputs = sim.measure_goodput(seconds(10));
    let loss = sim.flows[7].loss_fraction();
    assert!(goodputs.iter().all(|goodput| *goodput > 1.0) && loss < 0.1, "{goodputs:?}, loss {loss}");
}

#[test]
fn neither_this_controller_nor_cubic_starves_the_other() {
    let mut sim = with_busy_flows(1, with_queue(256, link_model(50, 20, 0)));
    let cubic = sim.connect_flow_with_config(|transport| {
        transport.congestion_controller_factory(Arc::new(CubicConfig::default()));
    });
    sim.flows[cubic].unsent_bytes = UNLIMITED_BYTES;
    let goodputs = sim.measure_goodput(seconds(30));
    assert!(goodputs.iter().all(|goodput| *goodput > 3.0), "{goodputs:?}");
}

#[test]
fn the_window_follows_unannounced_changes_of_bandwidth_and_delay() {
    let mut sim = with_busy_flows(1, link_model(20, 5, 0));
    for (rtt_ms, mbit_per_s) in [(20, 40), (200, 40), (200, 5)] {
        sim.set_link(link_model(rtt_ms, mbit_per_s, 0));
        sim.run(seconds(6));
        let share = sim.measure_goodput(seconds(2))[0] / mbit_per_s as f64;
        let queued = sim.flows[0].heartbeat_delay_percentile(50) - ms(rtt_ms / 2);
        assert!(share > 0.8 && queued < ms(250), "{rtt_ms} ms, {mbit_per_s} Mbit/s: {share}, {queued:?}");
    }
}

#[test]
fn sending_resumes_after_a_path_change_although_a_full_window_was_lost() {
    // Returns whether the stream continues within a second of the end of an outage.
    let resumes = |is_notified: bool| {
        let mut sim = with_busy_flows(1, link_model(40, 20, 0));
        sim.set_link(link_model(40, 20, 1_000_000));
        sim.run(seconds(12));
        sim.set_link(link_model(120, 10, 0));
        if is_notified {
            notify_of_path_change(&mut sim);
        }
        let before = sim.flows[0].received_bytes;
        sim.run_until(sim.now + ms(1_500), |sim| sim.flows[0].received_bytes > before + 300_000)
    };
    assert!(!resumes(false), "the stream must not resume through quinn's backed-off probe timer alone");
    assert!(resumes(true));
}

#[test]
fn a_path_change_forgets_the_bandwidth_of_the_old_path() {
    let worst_delay = |is_notified: bool| {
        let mut sim = with_busy_flows(1, link_model(100, 50, 0));
        sim.set_link(link_model(100, 2, 0));
        if is_notified {
            notify_of_path_change(&mut sim);
        }
        sim.measure_goodput(seconds(5));
        sim.flows[0].heartbeat_delay_percentile(100)
    };
    assert!(worst_delay(false) > seconds(2), "the old window must be too large for the new path");
    assert!(worst_delay(true) < ms(500), "{:?}", worst_delay(true));
}

#[test]
fn sudden_heavy_loss_at_the_largest_window_stays_within_quinns_limit_of_gaps() {
    for loss_ppm in [200_000, 350_000, 500_000] {
        let mut sim = with_busy_flows(1, with_queue(8192, link_model(100, 500, 0)));
        assert!(sim.flows[0].sender_connection().stats().path.cwnd > 2_800_000);
        sim.set_link(with_queue(8192, link_model(100, 500, loss_ppm)));
        // The harness panics when a connection closes.
        assert!(sim.measure_goodput(seconds(3))[0] > 0.0);
    }
}

#[test]
fn blob_fetches_cannot_take_the_whole_window_of_a_link() {
    let fetches = BLOB_FETCHES_PER_PEER_MAX as u64 * u64::from(STREAM_WINDOW_BYTES);
    // quinn announces new flow-control credit only when an eighth of the window is free.
    assert!(fetches < u64::from(LINK_WINDOW_BYTES) / 8 * 7 && fetches < SEND_WINDOW_BYTES);
}

/// Prints the comparison in `docs/internals/CONGESTION.md`.
#[test]
#[ignore = "a measurement: run with --ignored --nocapture"]
fn compare_with_quinns_controllers() {
    type Factory = Option<Arc<dyn ControllerFactory + Send + Sync>>;
    let controllers: [(&str, Factory); 3] = [
        ("Cubic", Some(Arc::new(CubicConfig::default()))),
        ("BBR", Some(Arc::new(BbrConfig::default()))),
        ("ours", None),
    ];
    for (name, factory) in controllers {
        for (rtt_ms, mbit_per_s) in LONG_LINKS {
            for loss_ppm in [0, 1_000, 10_000] {
                println!("{name}, {rtt_ms} ms, {mbit_per_s} Mbit/s, {loss_ppm} ppm:");
                let factory = factory.clone();
                // A connection that closes ends only its own thread, which prints the reason.
                let _ = std::thread::spawn(move || {
                    let mut sim = Simulation::new(1, link_model(rtt_ms, mbit_per_s, loss_ppm));
                    sim.connect_flow_with_config(|transport| {
                        if let Some(factory) = factory {
                            transport.congestion_controller_factory(factory);
                        }
                    });
                    let share = 100.0 * sim.measure_transfer_goodput(0, 100 * MB) / mbit_per_s as f64;
                    let queued = sim.flows[0].heartbeat_delay_percentile(99) - ms(rtt_ms / 2);
                    let loss = 100.0 * sim.flows[0].loss_fraction();
                    println!("  {share:.1} % of the line, {loss:.1} % lost, p99 queueing {queued:.0?}");
                })
                .join();
            }
        }
    }
}
