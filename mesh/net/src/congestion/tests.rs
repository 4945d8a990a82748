//! The controller under real QUIC connections, in virtual time.

use super::harness::{Policer, World, line};
use super::restart;
use crate::limit::{BLOB_FETCHES_PER_PEER_MAX, LINK_WINDOW_BYTES, SEND_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use orbweave_links::LinkModel;
use quinn::congestion::{BbrConfig, ControllerFactory, CubicConfig};
use std::sync::Arc;
use std::time::Duration;

const MB: u64 = 1_000_000;
const ENDLESS: u64 = 1 << 40;
/// Both have a bandwidth-delay product of about 1.5 MB: round trip in ms, and Mbit/s.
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

fn connected(link: LinkModel) -> World {
    let mut world = World::new(1, link);
    world.connect();
    world
}

/// Flows that start two seconds apart and never stop sending.
fn busy(flows: usize, link: LinkModel) -> World {
    let mut world = World::new(1, link);
    for _ in 0..flows {
        let flow = world.connect();
        world.flows[flow].unsent_bytes = ENDLESS;
        world.run(seconds(2));
    }
    world
}

fn notify_of_path_change(world: &mut World) {
    restart(world.flows[0].sender().congestion_state().clone_box());
}

#[test]
fn a_transfer_fills_a_long_link_despite_random_loss_and_keeps_the_queue_short() {
    for (rtt_ms, mbit_per_s) in LONG_LINKS {
        for loss_ppm in [0, 10_000] {
            let mut world = connected(line(rtt_ms, mbit_per_s, loss_ppm));
            let share = world.transfer(0, 100 * MB) / mbit_per_s as f64;
            let queued = world.flows[0].heartbeat_delay(95) - ms(rtt_ms / 2);
            let case = format!("{rtt_ms} ms, {loss_ppm} ppm: share {share:.3}, queued {queued:?}");
            assert!(share > 0.8 && queued < ms(rtt_ms / 2), "{case}");
        }
    }
}

#[test]
fn a_minute_of_heartbeats_neither_inflates_the_window_nor_slows_the_next_transfer() {
    let mut world = connected(line(100, 100, 10_000));
    world.run(seconds(60));
    assert!(world.flows[0].sender().stats().path.cwnd < 50_000);
    let first = world.transfer(0, 20 * MB);
    world.run(seconds(60));
    let second = world.transfer(0, 20 * MB);
    assert!(first > 55.0 && second > 70.0, "{first} and {second} Mbit/s");
}

#[test]
fn a_deep_queue_on_a_slow_link_stays_nearly_empty() {
    let mut world = connected(line(50, 1, 0));
    let goodput = world.transfer(0, 4 * MB);
    let worst = world.flows[0].heartbeat_delay(100);
    assert!(goodput > 0.88 && worst < ms(600), "{goodput} Mbit/s, {worst:?}");
}

#[test]
fn a_shallow_queue_is_used_without_heavy_loss() {
    let mut world = busy(1, with_queue(32, line(100, 50, 0)));
    let (goodput, loss) = (world.measure(seconds(8))[0], world.flows[0].loss());
    assert!(goodput > 40.0 && loss < 0.06, "{goodput} Mbit/s, loss {loss}");
}

#[test]
fn a_policer_is_used_without_heavy_loss() {
    let mut world = connected(line(100, 1_000, 0));
    world.policer = Some(Policer::new(10, 64 * 1024));
    let (goodput, loss) = (world.transfer(0, 20 * MB), world.flows[0].loss());
    assert!(goodput > 8.0 && loss < 0.08, "{goodput} Mbit/s, loss {loss}");
}

#[test]
fn a_lan_is_filled_and_heartbeats_wait_only_milliseconds() {
    let mut world = connected(LinkModel::lan());
    let goodput = world.transfer(0, 50 * MB);
    let worst = world.flows[0].heartbeat_delay(100);
    assert!(goodput > 900.0 && worst < ms(15), "{goodput} Mbit/s, {worst:?}");
}

#[test]
fn flows_on_one_bottleneck_converge_to_equal_shares_and_a_short_queue() {
    for (flows, shares) in [(2, 0.8..1.2), (6, 0.5..1.5)] {
        let mut world = busy(flows, with_queue(4096, line(50, 10, 0)));
        world.run(seconds(30));
        let goodputs = world.measure(seconds(10));
        let fair = 9.5 / flows as f64;
        assert!(goodputs.iter().all(|goodput| shares.contains(&(goodput / fair))), "{goodputs:?}");
        let delay = world.flows[0].heartbeat_delay(95);
        assert!(delay < ms(200), "{flows} flows: {delay:?}");
    }
}

#[test]
fn many_flows_on_a_small_queue_back_off() {
    let mut world = busy(8, with_queue(32, line(50, 20, 0)));
    let goodputs = world.measure(seconds(10));
    let loss = world.flows[7].loss();
    assert!(goodputs.iter().all(|goodput| *goodput > 1.0) && loss < 0.1, "{goodputs:?}, loss {loss}");
}

#[test]
fn neither_this_controller_nor_cubic_starves_the_other() {
    let mut world = busy(1, with_queue(256, line(50, 20, 0)));
    let cubic = world.connect_with(|transport| {
        transport.congestion_controller_factory(Arc::new(CubicConfig::default()));
    });
    world.flows[cubic].unsent_bytes = ENDLESS;
    let goodputs = world.measure(seconds(30));
    assert!(goodputs.iter().all(|goodput| *goodput > 3.0), "{goodputs:?}");
}

#[test]
fn the_window_follows_unannounced_changes_of_bandwidth_and_delay() {
    let mut world = busy(1, line(20, 5, 0));
    for (rtt_ms, mbit_per_s) in [(20, 40), (200, 40), (200, 5)] {
        world.set_link(line(rtt_ms, mbit_per_s, 0));
        world.run(seconds(6));
        let share = world.measure(seconds(2))[0] / mbit_per_s as f64;
        let queued = world.flows[0].heartbeat_delay(50) - ms(rtt_ms / 2);
        assert!(share > 0.8 && queued < ms(250), "{rtt_ms} ms, {mbit_per_s} Mbit/s: {share}, {queued:?}");
    }
}

#[test]
fn a_path_change_lets_packets_leave_although_a_full_window_is_lost() {
    // Returns whether the stream continues within a second of the end of an outage.
    let resumes = |is_notified: bool| {
        let mut world = busy(1, line(40, 20, 0));
        world.set_link(line(40, 20, 1_000_000));
        world.run(seconds(12));
        world.set_link(line(120, 10, 0));
        if is_notified {
            notify_of_path_change(&mut world);
        }
        let before = world.flows[0].received_bytes;
        world.run_until(world.now + ms(1_500), |world| world.flows[0].received_bytes > before + 300_000)
    };
    assert!(!resumes(false), "quinn's backed-off probe timer must not be what resumes the stream");
    assert!(resumes(true));
}

#[test]
fn a_path_change_forgets_the_bandwidth_of_the_old_path() {
    let worst_delay = |is_notified: bool| {
        let mut world = busy(1, line(100, 50, 0));
        world.set_link(line(100, 2, 0));
        if is_notified {
            notify_of_path_change(&mut world);
        }
        world.measure(seconds(5));
        world.flows[0].heartbeat_delay(100)
    };
    assert!(worst_delay(false) > seconds(2), "the old window must be too large for the new path");
    assert!(worst_delay(true) < ms(500), "{:?}", worst_delay(true));
}

#[test]
fn sudden_heavy_loss_at_the_largest_window_stays_within_quinns_limit_of_gaps() {
    for loss_ppm in [200_000, 350_000, 500_000] {
        let mut world = busy(1, with_queue(8192, line(100, 500, 0)));
        assert!(world.flows[0].sender().stats().path.cwnd > 2_800_000);
        world.set_link(with_queue(8192, line(100, 500, loss_ppm)));
        // The harness panics when a connection closes.
        assert!(world.measure(seconds(3))[0] > 0.0);
    }
}

#[test]
fn blob_fetches_cannot_take_the_whole_window_of_a_link() {
    let fetches = BLOB_FETCHES_PER_PEER_MAX as u64 * u64::from(STREAM_WINDOW_BYTES);
    // quinn announces new credit only when an eighth of the window is free.
    assert!(fetches < u64::from(LINK_WINDOW_BYTES) / 8 * 7 && fetches < SEND_WINDOW_BYTES);
}

/// Prints the comparison in `docs/CONGESTION.md`.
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
                    let mut world = World::new(1, line(rtt_ms, mbit_per_s, loss_ppm));
                    world.connect_with(|transport| {
                        if let Some(factory) = factory {
                            transport.congestion_controller_factory(factory);
                        }
                    });
                    let share = 100.0 * world.transfer(0, 100 * MB) / mbit_per_s as f64;
                    let queued = world.flows[0].heartbeat_delay(99) - ms(rtt_ms / 2);
                    let loss = 100.0 * world.flows[0].loss();
                    println!("  {share:.1} % of the line, {loss:.1} % lost, p99 queueing {queued:.0?}");
                })
                .join();
            }
        }
    }
}
