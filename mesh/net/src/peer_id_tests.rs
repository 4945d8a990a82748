use super::*;

#[test]
fn node_ids_and_peer_ids_convert_both_ways() {
    let secret = SecretKey::from_bytes([9; 32]);
    let peer = to_libp2p_keypair(&secret).expect("a keypair").public().to_peer_id();
    assert_eq!(to_node_id(&peer), Some(secret.node_id()));
    assert_eq!(to_peer_id(&secret.node_id()), Some(peer));
}

#[test]
fn only_plain_tcp_addresses_are_dialled() {
    let parse = |text: &str| to_socket_addr(&text.parse().expect("a multiaddr"));
    assert_eq!(parse("/ip4/10.0.0.1/tcp/8081"), "10.0.0.1:8081".parse().ok());
    assert_eq!(parse("/ip6/::1/tcp/1"), "[::1]:1".parse().ok());
    assert_eq!(parse("/ip4/10.0.0.1/udp/8081"), None);
    assert_eq!(parse("/ip4/0.0.0.0/tcp/8081"), None);
    assert_eq!(parse("/ip4/10.0.0.1/tcp/8081/ws"), None);
    assert_eq!(parse("/dns4/example.org/tcp/1"), None);
}
