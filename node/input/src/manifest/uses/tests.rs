use super::super::parse_yaml;
use super::*;
use orbweave_model::limit;

const ALL: &str = "
config: { region: eu-central, retries: 3 }
http: [api.example.com, \"*.internal:8443\"]
tcp: [\"db.internal:5432\"]
keyvalue: { default: memory, sessions: { redis: \"redis://cache.internal:6379\", secret: cache-login } }
";

#[test]
fn uses_are_copied_to_the_workload_record() {
    let uses = parse_yaml::<Uses>(ALL).unwrap().as_agreed().unwrap();
    assert_eq!(uses.config["retries"], "3");
    assert_eq!(uses.http[1].to_string(), "*.internal:8443");
    assert_eq!(uses.tcp[0].port(), Some(5432));
    assert_eq!(uses.stores["default"], StoreUse::default());
    assert_eq!(uses.stores["sessions"].url.as_deref(), Some("redis://cache.internal:6379"));
    assert_eq!(uses.stores["sessions"].secret.as_deref(), Some("cache-login"));
    assert_eq!(parse_yaml::<Uses>("{}").unwrap().as_agreed(), None);
    let stores = parse_yaml::<Uses>("keyvalue: { a: mesh, b: { mesh: 8Mi, ttl: 1h } }").unwrap();
    let stores = stores.as_agreed().unwrap().stores;
    assert!(stores["a"].is_of_mesh() && stores["a"].bytes_max.is_none());
    assert_eq!((stores["b"].bytes_max, stores["b"].lifetime_ms), (Some(8 << 20), Some(3_600_000)));
}

#[test]
fn workload_with_uses_requires_nodes_with_providers() {
    let requires = |text: &str, conditions: &str| {
        let all = parse_yaml::<Uses>(text).unwrap().requires(&conditions.parse().unwrap());
        all.map(|all| all.to_string()).map_err(|e| e.to_string())
    };
    let both = Ok(format!("tier=edge, {PROVIDES}"));
    assert_eq!(requires("http: [a.example]", ""), Ok(PROVIDES.to_owned()));
    assert_eq!(requires("tcp: [\"a.example:1\"]", "tier=edge"), both);
    assert_eq!(requires("keyvalue: { default: memory }", "tier=edge"), both);
    assert_eq!(requires("config: { a: b }", "tier=edge"), both);
    assert_eq!(requires("{}", "tier=edge"), Ok("tier=edge".to_owned()));
    let many = vec!["tier"; limit::SELECTOR_TERMS_MAX].join(", ");
    assert!(requires("config: { a: b }", &many).unwrap_err().contains("conditions"));
}

#[test]
fn errors_give_the_field_and_fix_but_never_a_password() {
    for (text, place, expected) in [
        ("http: [\"https://api.example.com/v1\"]", "1:8: http[0]", "write api.example.com"),
        ("http: [a, \"*a\"]", "1:11: http[1]", "write `*.example.com`"),
        ("tcp: [\"*:5432\"]", "tcp", "allowed only in `uses.http`"),
        ("secrets: [{ name: a, hosts: [\"*\"] }]", "secrets", "allowed only in `uses.http`"),
        ("tcp: [db.internal]", "tcp", "write `db.internal:5432`"),
        ("secrets: [token=battery]", "secrets", "`orbweave secret set NAME`"),
        ("secrets: [a, { name: a, hosts: [b] }]", "secrets", "listed twice"),
        ("secrets: [{ name: a, hosts: [] }]", "secrets", "`hosts` is empty"),
        ("secrets: [{ name: a, value: battery }]", "secrets[0]", "unknown field `value`"),
        ("sockets: [a]", "1:1", "unknown field `sockets`"),
        ("keyvalue: { default: disk }", "keyvalue.default", "write `mesh`"),
        ("keyvalue: { a/b: memory }", "keyvalue", "not a valid store name"),
        ("keyvalue: { s: { nats: \"nats://host\" } }", "keyvalue.s.nats", "write nats://"),
        ("keyvalue: { s: { nats: \"nats://me:battery@host/b\" } }", "keyvalue.s.nats", "`secret` names"),
        ("keyvalue: { s: { mesh: 65Gi } }", "keyvalue.s", "at most 64Gi"),
        ("keyvalue: { s: { mesh: 8Mi, ttl: 0s } }", "keyvalue.s", "remove `ttl`"),
        ("keyvalue: { s: { redis: \"redis://c\", ttl: 1h } }", "keyvalue.s", "`ttl` is for"),
        ("keyvalue: { s: { secret: a } }", "keyvalue.s", "either `mesh`, `redis` or `nats`"),
        (
            "keyvalue: { s: { redis: \"redis://:battery@cache\" } }",
            "keyvalue.s.redis",
            "the secret that `secret` names",
        ),
        ("keyvalue: { s: \"redis://:battery@cache\" }", "keyvalue.s", "write `mesh`"),
        (
            "keyvalue: { s: { redis: \"redis://c\", secret: \"battery/staple\" } }",
            "keyvalue.s.secret",
            "not a valid secret name",
        ),
    ] {
        let error = parse_yaml::<Uses>(text).unwrap_err().to_string();
        assert!(error.contains(place) && error.contains(expected), "{text}: {error}");
        assert!(!error.contains("battery"), "{error}");
    }
}
