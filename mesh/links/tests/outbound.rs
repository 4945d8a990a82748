//! Tests how a link plan affects each node's outgoing packets.

use orbweave_contact::{GroundStation, Walker, WalkerKind};
use orbweave_links::{
    BYTES_ON_THE_WAY_MAX, Body, Class, ContactLine, LinkLine, Member, Outbound, Plan, WeatherLine, mono_of,
};
use orbweave_model::{Mono, NodeId, Wall};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const START: Wall = Wall(1_790_000_000_000);
const BYTES: u32 = 1_200;

fn member(name: &str) -> Member {
    Member { id: NodeId([name.as_bytes()[0]; 32]), name: name.to_owned() }
}

fn address(name: &str) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], u16::from(name.as_bytes()[0])))
}

fn at(ms: u64) -> Mono {
    mono_of(START) + Duration::from_millis(ms)
}

fn delay(ms: u64) -> LinkLine {
    LinkLine { delay_ms: Some(ms), jitter_ms: Some(0), ..LinkLine::default() }
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn plan(links: Vec<LinkLine>) -> Plan {
    Plan { start: START, default: delay(10), links, ..Plan::default() }
}

fn add_peer(outbound: &mut Outbound<&'static str>, name: &str) {
    outbound.know(member(name).id, Some(name), &[address(name)], at(0));
}

/// Creates the emulator for node `a`, with `b` and `c` as known peers.
fn outbound(plan: Plan) -> Outbound<&'static str> {
    let mut outbound = Outbound::new(member("a"), plan, at(0));
    ["b", "c"].iter().for_each(|name| add_peer(&mut outbound, name));
    outbound
}

/// Sends a packet at `from_ms` and returns its delay in milliseconds, or `None` if it is dropped.
fn send_and_measure(outbound: &mut Outbound<&'static str>, from_ms: u64, to: &str) -> Option<u64> {
    outbound.send(at(from_ms), address(to), BYTES, "packet");
    let due = outbound.next_due()?;
    outbound.poll(due).expect("the packet is due");
    Some(due.since(at(from_ms)).as_millis() as u64)
}

#[test]
fn the_last_matching_entry_applies_and_other_links_use_the_default() {
    let lines = vec![
        LinkLine { between: names(&["a"]), ..delay(20) },
        LinkLine { from: names(&["a"]), to: names(&["6262"]), ..delay(30) },
        LinkLine { from: names(&["b"]), ..delay(40) },
        LinkLine { between: names(&["b", "c", "d"]), ..delay(50) },
    ];
    let mut outbound = outbound(plan(lines));
    let times = ["b", "c", "stranger"].map(|to| send_and_measure(&mut outbound, 0, to));
    assert_eq!(
        times,
        [Some(30), Some(20), Some(20)],
        "b matches by ID; c and the unknown peer match the entry for all links of a"
    );
    outbound.follow(plan(Vec::new()), at(0));
    assert_eq!(send_and_measure(&mut outbound, 0, "b"), Some(10));
}

#[test]
fn packets_in_flight_arrive_after_the_link_closes() {
    let mut outbound = outbound(plan(Vec::new()));
    outbound.send(at(0), address("b"), BYTES, "before");
    let closed = LinkLine { contacts: Some(Vec::new()), ..LinkLine::default() };
    outbound.follow(plan(vec![LinkLine { between: names(&["a", "b"]), ..closed }]), at(1));
    outbound.send(at(2), address("b"), BYTES, "after");
    assert_eq!(outbound.poll(at(1_000)), Some("before"));
    assert_eq!(outbound.poll(at(1_000)), None);
    assert_eq!(send_and_measure(&mut outbound, 0, "c"), Some(10), "other links are open");
}

#[test]
fn contacts_are_relative_to_the_start_and_repeat() {
    let contacts = Some(vec![ContactLine { from_ms: 100, to_ms: 200 }]);
    let line = LinkLine { between: names(&["b"]), contacts, every_ms: Some(1_000), ..LinkLine::default() };
    let mut outbound = outbound(plan(vec![line]));
    let passed = [99, 100, 199, 200, 5_150].map(|ms| send_and_measure(&mut outbound, ms, "b"));
    assert_eq!(passed, [None, Some(10), Some(10), None, Some(10)]);
}

#[test]
fn bytes_in_flight_are_limited_per_node() {
    let endless = LinkLine { queue_bytes: Some(u64::MAX), bits_per_s: Some(u64::MAX), ..delay(60_000) };
    let mut outbound = outbound(Plan { default: endless, ..plan(Vec::new()) });
    let fit = BYTES_ON_THE_WAY_MAX / u64::from(BYTES);
    (0..2 * fit).for_each(|_| outbound.send(at(0), address("b"), BYTES, "packet"));
    let arrived = std::iter::from_fn(|| outbound.poll(at(60_001))).count() as u64;
    assert!((fit..fit + fit / 10).contains(&arrived), "{arrived} of {fit}");
}

#[test]
fn impairments_apply_to_every_link() {
    let total_loss = WeatherLine { loss_ppm: 1_000_000, ..WeatherLine::default() };
    let mut outbound = outbound(Plan { weather: total_loss, ..plan(Vec::new()) });
    assert_eq!(send_and_measure(&mut outbound, 0, "b"), None);
    outbound.follow(plan(Vec::new()), at(1));
    assert_eq!(send_and_measure(&mut outbound, 1, "b"), Some(10));
}

/// Returns a plan with one satellite and two ground stations, with orbit time accelerated 60 times.
fn satellite_plan() -> Plan {
    let shell = Walker {
        name: "sat".into(),
        kind: WalkerKind::Delta,
        inclination_deg: 53.0,
        altitude_km: 550.0,
        planes: 1,
        satellites_per_plane: 1,
        phasing: 0,
        epoch: START,
    };
    let satellite = Body::Satellite(Arc::new(shell.satellite(0, 0).expect("a satellite")));
    let city = |name: &str, latitude, longitude| {
        let station = GroundStation::new(name, latitude, longitude, 0.0, 10.0).expect("a station");
        (name.to_owned(), Body::Station(Arc::new(station)))
    };
    let places = vec![("sat".to_owned(), satellite), city("quito", -0.2, -78.5), city("zurich", 47.4, 8.5)];
    Plan { speed: 60, places, ..plan(Vec::new()) }
}

#[test]
fn both_ends_of_a_satellites_link_compute_the_same_contacts() {
    let (plan, satellite, quito, land) = (satellite_plan(), member("sat"), member("quito"), member("land"));
    let mut open = 0;
    for second in 0..1_440 {
        let now = at(second * 1_000);
        let (up, down) =
            (plan.route(&quito, Some(&satellite), now), plan.route(&satellite, Some(&quito), now));
        assert_eq!(up.model.is_open(now), down.model.is_open(now), "after {second} s");
        assert_eq!(
            up.model.delay_at.is_some(),
            up.model.contacts.as_ref().is_some_and(|c| !c.windows().is_empty())
        );
        assert!(
            !plan.route(&land, Some(&satellite), now).model.is_open(now),
            "only ground stations can reach the satellite"
        );
        open += u32::from(up.model.is_open(now));
    }
    // One day has several passes of a few minutes each, and each second here is a minute of orbit time.
    assert!((10..60).contains(&open), "{open}");
    assert!(plan.holds_until(at(0)).is_some_and(|until| until > at(0)));
}

#[test]
fn packet_delivery_follows_a_satellites_passes() {
    let plan = satellite_plan();
    let mut outbound = Outbound::new(member("quito"), plan.clone(), at(0));
    add_peer(&mut outbound, "sat");
    let passed = |outbound: &mut Outbound<&'static str>, second: u64| {
        // A satellite link loses some packets even while it is open.
        (0..20).filter(|i| send_and_measure(outbound, second * 1_000 + i, "sat").is_some()).count()
    };
    for second in (0..1_440).step_by(7) {
        let now = at(second * 1_000);
        let open = plan.route(&member("quito"), Some(&member("sat")), now).model.is_open(now);
        let passed = passed(&mut outbound, second);
        assert!(if open { passed > 0 } else { passed < 20 }, "after {second} s: {passed}, {open}");
    }
}

#[test]
fn only_satellite_links_report_loss_of_contact() {
    let line = |class, other| LinkLine {
        class: Some(class),
        between: names(&["a", other]),
        contacts: Some(vec![ContactLine { from_ms: 1_000, to_ms: 2_000 }]),
        ..LinkLine::default()
    };
    let mut outbound = outbound(plan(vec![line(Class::Orbit, "b"), line(Class::Wan, "c")]));
    let out = [0, 1_000, 1_999, 2_000].map(|ms| outbound.out_of_contact(at(ms)).len());
    assert_eq!(out, [1, 0, 0, 1]);
    assert_eq!(outbound.out_of_contact(at(2_000)), [member("b").id]);
}
