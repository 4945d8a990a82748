use super::*;
use crate::uses::{ContainerUse, StoreUse};

/// Returns the namespaces `a` and `b`, in which `a--api` gives these permissions.
fn isolation(permissions: &[[&str; 3]]) -> Isolation {
    let settings = |host: &str| NamespaceSettings { hosts: vec![host.to_owned()], ..Default::default() };
    let namespaces =
        [("a".to_owned(), settings("*.example.com")), ("b".to_owned(), settings("b.example.com"))];
    let permissions = permissions.iter().map(|texts| texts.map(str::to_owned));
    let permissions = permissions.map(|[field, resource, caller]| Permission { field, resource, caller });
    Isolation {
        namespaces: Namespaces(namespaces.into()),
        permissions: [("a--api".parse().unwrap(), permissions.collect())].into(),
        template_by_workload: [("b--till-at-ship".to_owned(), "b--till".parse().unwrap())].into(),
    }
}

#[test]
fn a_permission_for_a_template_covers_the_workloads_of_its_sites() {
    let (isolation, api) = (isolation(&[["calls", "", "b--till"]]), "a--api".parse().unwrap());
    assert!(isolation.check_call("b--till-at-ship", &api).is_ok());
    assert!(isolation.check_call("b--till-at-random", &api).is_err());
}

#[test]
fn a_name_or_a_host_has_one_owner() {
    let Isolation { namespaces, .. } = isolation(&[]);
    for name in ["a--api", "a--b--api", "a---x", "job/a--sum", "shared--a--orders"] {
        assert_eq!(namespaces.owner(name), "a", "{name}");
    }
    for name in ["api", "a", "a-api", "c--api", "c--a--api", "shared--a--b--orders", "shared--a"] {
        assert_eq!(namespaces.owner(name), DEFAULT, "{name}");
    }
    let hosts =
        ["x.example.com", "b.example.com", "example.com", "badexample.com", "b--web.mesh", "web.mesh"];
    assert_eq!(hosts.map(|host| namespaces.host_owner(host)), ["a", "b", DEFAULT, DEFAULT, "b", DEFAULT]);
}

#[test]
fn a_permission_covers_only_its_caller_and_its_resource() {
    let all = isolation(&[
        ["calls", "", "b--web"],
        ["secrets", "token", "b--*"],
        ["routes", "x.example.com/login", "default--old"],
    ]);
    let call = |(caller, callee): (&str, &str)| all.check_call(caller, &callee.parse().unwrap()).is_ok();
    assert_eq!([("b--web", "a--api"), ("a--x", "a--api"), ("x", "c--y")].map(call), [true; 3]);
    let denied =
        [("b--x", "a--api"), ("job/b--web", "a--api"), ("b--web", "a--x"), ("web", "a--api"), ("a--x", "y")];
    assert_eq!(denied.map(call), [false; 5]);
    let read = |secret| all.check_secret("job/b--x", secret).is_ok();
    assert_eq!(["a--token", "a--other", "token"].map(read), [true, false, false]);
    let serve = |path| all.check_route("old", "X.example.com", path).is_ok();
    assert_eq!(["/login", "/login/x", "/logins", "/", ""].map(serve), [true, true, false, false, false]);
}

#[test]
fn only_the_denied_resources_are_removed() {
    let mut allowed = Uses::default();
    allowed.secrets.insert("b--token".into(), Default::default());
    allowed.stores.insert("x".into(), StoreUse::from_shared(&"shared:orders.a".parse().unwrap()));
    let mut uses = allowed.clone();
    uses.secrets.insert("a--token".into(), Default::default());
    uses.plugins.push("acme:gpu/run".into());
    uses.stores.insert("y".into(), StoreUse::from_shared(&"shared:carts.a".parse().unwrap()));
    uses.stores.insert("z".into(), StoreUse { secret: Some("login".into()), ..Default::default() });
    uses.containers.insert("f".into(), ContainerUse { folder: Some("data".into()), ..Default::default() });
    let denial = isolation(&[["stores", "orders", "b--web"]]).restrict("b--web", &mut uses).unwrap_err();
    assert!(denial.to_string().ends_with(r#"`allow: { secrets: { "token": [b--web] } }`"#), "{denial}");
    assert_eq!(uses, allowed);
}
