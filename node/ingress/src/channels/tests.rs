use super::*;
use crate::websocket_protocol::{Event, Kind};
use bytes::Bytes;
use futures::FutureExt;

fn name(text: &str) -> WorkloadName {
    text.parse().unwrap()
}

fn node(index: usize) -> NodeId {
    NodeId([index as u8; 32])
}

/// Creates a node of `zone` that gets the pushes of `chat` from `nodes`, and those of other zones through relays.
fn channels(zone: &str, nodes: &[usize], zones: &[(&str, usize)]) -> Arc<Channels> {
    let route = WebSocketRoute {
        connections_per_client_max: usize::MAX,
        own_zone: zone.to_owned(),
        nodes: nodes.iter().copied().map(node).collect(),
        zones: zones.iter().map(|(zone, relay)| ((*zone).to_owned(), vec![node(*relay)])).collect(),
        ..WebSocketRoute::default()
    };
    let channels = Channels::new(Some(20_000));
    for service in ["chat", "other", "lab--chat"] {
        channels.change_routes(|routes| routes.insert_mut(name(service), Arc::new(route.clone())));
    }
    channels
}

fn connect(channels: &Arc<Channels>, channel: &str) -> (Membership, Confirmation) {
    let membership = channels.admit(("default", &name("chat")), None).unwrap();
    let confirmation = membership.subscribe(channel).unwrap().unwrap();
    (membership, confirmation)
}

fn push(channels: &Channels, channel: &str, content: impl Into<Bytes>) {
    channels.publish(&name("chat"), channel, &Event { kind: Kind::Text, content: content.into() }).unwrap();
}

fn received(membership: &Membership) -> Vec<String> {
    std::iter::from_fn(|| membership.outbox.pop())
        .map(|message| message.as_text().unwrap().to_owned())
        .collect()
}

/// Nodes whose feeds are moved by hand. A feed is its subscriber, its server, and the queue of each.
struct Network(Vec<Arc<Channels>>, Vec<(usize, usize, [Arc<FeedQueue>; 2], CancellationToken)>);

impl Network {
    /// Moves messages until none is left, and returns the number of pushes that each node has received.
    fn settle(&mut self) -> Vec<usize> {
        let Self(nodes, feeds) = self;
        let mut pushes = vec![0; nodes.len()];
        let next = |queue: &FeedQueue| {
            queue.pop().map(|bytes| minicbor::decode::<FeedMessage>(&bytes[4..]).unwrap())
        };
        for _ in 0..10 {
            for (from, channels) in nodes.iter().enumerate() {
                for (to, token) in channels.needed_upstreams().now_or_never().unwrap_or_default() {
                    let queues = [Arc::default(), nodes[usize::from(to.0[0])].open_downstream(node(from))];
                    channels.set_upstream(to, &token, Some(&queues[0]));
                    feeds.push((from, to.0[0].into(), queues, token));
                }
            }
            for (from, to, [up, down], token) in feeds.iter() {
                if token.is_cancelled() {
                    nodes[*to].close_downstream(node(*from), down);
                }
                while let Some(message) = next(up) {
                    nodes[*to].handle_downstream_message((node(*from), down), message);
                }
                while let Some(message) = next(down) {
                    pushes[*from] += usize::from(message.push.is_some());
                    nodes[*from].handle_upstream_message(node(*to), message);
                }
            }
        }
        pushes
    }
}

#[tokio::test]
async fn a_push_crosses_a_link_once_and_only_towards_a_subscriber() {
    // A replica, the gateway of its hub, the gateway of a leaf, and another node of the leaf.
    let nodes = [
        channels("hub", &[], &[]),
        channels("hub", &[0], &[]),
        channels("leaf", &[], &[("hub", 1)]),
        channels("leaf", &[], &[("hub", 2)]),
    ];
    let mut network = Network(nodes.to_vec(), Vec::new());
    let ((first, _), (second, confirmation)) = (connect(&nodes[2], "room"), connect(&nodes[3], "room"));
    let mut confirmation = Box::pin(confirmation.wait());
    assert!(confirmation.as_mut().now_or_never().is_none());
    network.settle();
    assert!(confirmation.now_or_never().is_some());

    for (channel, text) in [("room", "a"), ("empty", "b"), ("room", "c")] {
        push(&nodes[0], channel, text);
    }
    nodes[0].publish(&name("other"), "room", &Event { kind: Kind::Text, content: "d".into() }).unwrap();
    assert_eq!(network.settle(), [0, 2, 2, 2]);
    assert_eq!([received(&first), received(&second)], [["a", "c"], ["a", "c"]]);

    drop((first, second));
    network.settle();
    assert!(nodes.iter().all(|of| of.lock().services.is_empty() && of.memory.bytes() == 0));
    assert!(nodes.iter().all(|of| of.lock().links.downstreams.is_empty()));
}

/// Creates two hubs that each carry a leaf, and run no replica themselves. The nodes are the hubs' gateways (0, 1),
/// the leaves' gateways (2, 3), a replica in the first leaf (4), and another node of the first hub (5).
fn fleet() -> Network {
    let nodes = [
        (channels("east", &[], &[("west", 1)]), None, Some(2)),
        (channels("west", &[], &[("east", 0)]), None, Some(3)),
        (channels("ship", &[4], &[(ALL_OTHER_ZONES, 0)]), Some(0), None),
        (channels("boat", &[], &[(ALL_OTHER_ZONES, 1)]), Some(1), None),
        (channels("ship", &[], &[(ALL_OTHER_ZONES, 2)]), Some(2), None),
        (channels("east", &[0], &[("west", 0)]), None, None),
    ];
    let nodes = nodes.map(|(channels, carrier, leaf)| {
        let route = WebSocketRoute::clone(&channels.route(&name("chat")).unwrap());
        let route = WebSocketRoute {
            carrier: carrier.map(node),
            leaves: leaf.map(node).into_iter().collect(),
            ..route
        };
        channels.change_routes(|routes| routes.insert_mut(name("chat"), route.into()));
        channels
    });
    Network(nodes.to_vec(), Vec::new())
}

#[tokio::test]
async fn a_push_from_a_leaf_reaches_all_zones_once_and_no_other_zone_subscribes_there() {
    let mut network = fleet();
    let nodes = network.0.clone();
    let clients: Vec<_> = nodes.iter().map(|of| connect(of, "room").0).collect();
    network.settle();
    assert!(nodes[2].lock().links.downstreams.keys().eq([&node(4)]));
    assert_eq!(nodes[0].lock().links.downstreams[&node(2)].subscriptions, 1);

    ["a", "b"].into_iter().for_each(|text| push(&nodes[4], "room", text));
    assert_eq!(network.settle(), [0, 2, 2, 2, 0, 2]);
    clients.iter().for_each(|client| assert_eq!(received(client), ["a", "b"]));
    push(&nodes[3], "room", "c");
    assert_eq!(network.settle(), [1, 0, 1, 0, 1, 1]);
    clients.iter().for_each(|client| assert_eq!(received(client), ["c"]));

    let (own, _) = connect(&nodes[2], "connection:2-a");
    network.settle();
    push(&nodes[4], "connection:2-a", "d");
    assert!(network.1.iter().all(|(.., [up, _], _)| up.pop().is_none()), "it stays in the leaf");
    network.settle();
    assert_eq!(received(&own), ["d"]);
}

#[tokio::test]
async fn a_push_that_takes_both_paths_from_a_leaf_reaches_the_subscribers_of_either_once() {
    // The leaf's carrier, a hub that subscribes at it, the leaf, and a hub that subscribes at the leaf through it.
    let nodes = [
        channels("east", &[], &[("ship", 2)]),
        channels("west", &[], &[("east", 0)]),
        channels("ship", &[], &[(ALL_OTHER_ZONES, 0)]),
        channels("north", &[], &[("ship", 0)]),
    ];
    for (index, carrier, leaves) in [(0, None, [node(2)].into()), (2, Some(node(0)), [].into())] {
        let route = WebSocketRoute::clone(&nodes[index].route(&name("chat")).unwrap());
        let route = WebSocketRoute { carrier, leaves, has_both_paths: true, ..route };
        nodes[index].change_routes(|routes| routes.insert_mut(name("chat"), route.into()));
    }
    let mut network = Network(nodes.to_vec(), Vec::new());
    let clients: Vec<_> = nodes.iter().map(|of| connect(of, "room").0).collect();
    network.settle();
    let (own, _) = connect(&nodes[0], "connection:0-a");
    network.settle();
    push(&nodes[2], "connection:0-a", "first");
    ["a", "b"].into_iter().for_each(|text| push(&nodes[2], "room", text));
    network.settle();
    assert_eq!(received(&own), ["first"]);
    clients.iter().for_each(|client| assert_eq!(received(client), ["a", "b"]));
}

#[tokio::test]
async fn a_leaf_without_clients_opens_a_feed_for_its_first_push_and_keeps_it_only_while_needed() {
    let mut network = fleet();
    let nodes = network.0.clone();
    let (client, _) = connect(&nodes[5], "room");
    network.settle();
    assert!(nodes[2].lock().links.upstreams.is_empty());
    push(&nodes[4], "room", "a");
    network.settle();
    assert_eq!(received(&client), ["a"]);
    nodes[2].change_routes(|routes| *routes = Routes::default());
    nodes[2].follow_routes();
    assert!(nodes[2].lock().links.upstreams.is_empty());
}

#[tokio::test]
async fn a_carrier_takes_pushes_only_from_the_leaves_that_run_the_service() {
    let carrier = &fleet().0[0];
    let (client, _) = connect(carrier, "room");
    let send = |from, sequence, content: Vec<u8>| {
        let push = Some(Push { origin: 7, sequence, event: "TEXT".to_owned(), content: content.into() });
        let message = FeedMessage { push, ..FeedMessage::new(kind::PUSH, &name("chat"), None, "room") };
        carrier.handle_downstream_message((node(from), &carrier.open_downstream(node(from))), message);
    };
    send(3, 1, b"a".to_vec());
    send(2, 2, vec![b'b'; wire::MESSAGE_BYTES_MAX + 1]);
    (0..2).for_each(|_| send(2, 3, b"c".to_vec()));
    assert_eq!(received(&client), ["c"]);
    assert!(carrier.problems().has_dropped_pushes);
}

#[tokio::test]
async fn a_push_that_arrives_again_or_unrequested_is_dropped() {
    let channels = channels("a", &[1], &[]);
    let (membership, _) = connect(&channels, "room");
    let push = Push { origin: 7, sequence: 1, event: "TEXT".to_owned(), content: b"hi".to_vec().into() };
    let message =
        FeedMessage { push: Some(push), ..FeedMessage::new(kind::PUSH, &name("chat"), None, "room") };
    orbweave_golden::pinned!(
        "feed-message",
        &FeedMessage { zone: Some("z".to_owned()), ..message.clone() }.to_bytes()
    );
    channels.handle_upstream_message(node(2), message.clone());
    assert!(received(&membership).is_empty());
    (0..2).for_each(|_| channels.handle_upstream_message(node(1), message.clone()));
    assert_eq!(received(&membership), ["hi"]);
}

#[tokio::test]
async fn ten_thousand_connections_fit_and_leave_some_for_other_services_and_namespaces() {
    let (channels, mut held) = (channels("a", &[], &[]), Vec::new());
    let mut fill = |namespace, service| {
        let before = held.len();
        held.extend(std::iter::from_fn(|| channels.admit((namespace, &name(service)), None).ok()));
        held.len() - before
    };
    assert!(
        fill("default", "chat") > 10_000 && fill("default", "other") > 500 && fill("lab", "lab--chat") > 500
    );
    assert_eq!(channels.problems().reached_limit, Some(11_808));
}

#[tokio::test]
async fn a_node_without_memory_ends_the_connections_that_hold_most() {
    let channels = channels("a", &[], &[]);
    let connections: Vec<_> = (0..=64).map(|index| connect(&channels, &index.to_string()).0).collect();
    push(&channels, "0", "a".repeat(100_000));
    connections[1..].iter().for_each(|membership| membership.outbox.set_inbound_bytes(4 << 20));
    channels.limit_memory();
    let endings = connections.iter().map(|membership| membership.outbox.status().ending);
    assert!(endings.eq([None].into_iter().chain([Some(Ending::NoMemory); 64])));
}

#[tokio::test]
async fn a_node_that_does_not_read_its_feed_loses_pushes_and_is_reported() {
    let channels = channels("a", &[], &[]);
    let queue = channels.open_downstream(node(1));
    channels.handle_downstream_message(
        (node(1), &queue),
        FeedMessage::new(kind::SUBSCRIBE, &name("chat"), None, "x"),
    );
    (0..9).for_each(|_| push(&channels, "x", "a".repeat(1 << 20)));
    assert!(channels.problems().has_dropped_pushes && channels.lock().links.dropped_pushes == 2);
}

#[test]
fn only_the_own_origin_and_the_listed_ones_may_connect() {
    let route =
        WebSocketRoute { origins: vec!["https://app.example".to_owned()], ..WebSocketRoute::default() };
    for origin in ["https://shop.example", "https://Shop.example:443", "https://app.example"] {
        assert!(route.allows_origin(origin, "shop.example", true), "{origin}");
    }
    for origin in ["http://shop.example", "https://shop.example:8443", "https://a.shop.example", "null", ""] {
        assert!(!route.allows_origin(origin, "shop.example", true), "{origin}");
    }
    assert!(route.allows_origin("http://localhost:8080", "localhost:8080", false));
}
