//! Scoped grants: who may issue them, when they end, and that their order does not matter.

use crate::fixture::*;
use orbweave_golden::pinned;
use orbweave_model::{Hash, Labels, Wall};
use orbweave_trust::access::*;
use orbweave_trust::*;
use proptest::prelude::*;

const ADMIN: u8 = 60;
const INVITATION: u8 = 61;
const USER: u8 = 62;

fn scope(name: &str) -> Scope {
    Scope(Some([name.parse().unwrap()].into()))
}

fn grant(seed: u8, role: Role, namespace: &str, not_after: Wall) -> Statement {
    let (name, accept_by) = ("user".parse().unwrap(), (seed == INVITATION).then_some(NOW + HOUR));
    Statement::Grant(Terms {
        name,
        key: key(seed).public(),
        role,
        scope: scope(namespace),
        not_after,
        accept_by,
    })
}

/// Returns the namespace `a`, its admin for a day, the admin's invitation for longer, its acceptance and a policy.
fn documents(world: &Fixture) -> Vec<Vec<u8>> {
    let sign = |statement: Statement, keys: &[&SecretKey]| statement.sign(world.mesh(), NOW, keys);
    let invitation = sign(grant(INVITATION, Role::Deployer, "a", NOW + 9 * DAY), &[&key(ADMIN)]);
    let policy =
        Policy { name: "p".parse().unwrap(), scope: scope("a"), source: "x".into(), warn_only: false };
    vec![
        sign(Statement::Namespace("a".parse().unwrap(), Default::default()), &world.two_roots()),
        sign(grant(ADMIN, Role::Admin, "a", NOW + DAY), &world.two_roots()),
        invitation.clone(),
        sign(
            Statement::Acceptance(Hash::of(&invitation), key(USER).public()),
            &[&key(INVITATION), &key(USER)],
        ),
        sign(Statement::Policy(policy), &[&key(ADMIN)]),
    ]
}

fn apply<'d>(world: &Fixture, documents: impl IntoIterator<Item = &'d Vec<u8>>) -> Authority {
    let mut authority = world.authority.clone();
    for bytes in documents {
        match Document::open(bytes, world.mesh(), &Strict) {
            Some(document) => authority.apply_access(document),
            None => drop(authority.apply(bytes, &Strict).unwrap()),
        }
        // Compute each intermediate state, which must not stay cached.
        authority.access().namespaces();
    }
    authority
}

fn may_change(authority: &Authority, seed: u8, name: &str, at: Wall) -> bool {
    authority.may_change(&key(seed).public(), Roles::OPERATE, name, at)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn a_grant_ends_with_its_issuers_in_any_order(order in Just(vec![0usize, 1, 2, 3, 4, 5]).prop_shuffle(), revokes: bool) {
        let world = Fixture::new();
        let mut all = documents(&world);
        let before = apply(&world, order.iter().filter_map(|index| all.get(*index)));
        assert!(may_change(&before, USER, "a--api", NOW + DAY));
        assert!(!may_change(&before, USER, "a--api", NOW + 2 * DAY));
        assert!(!may_change(&before, USER, "api", NOW) && !may_change(&before, INVITATION, "a--api", NOW));

        let withdrawal = Statement::Withdrawal(Hash::of(&all[1])).sign(world.mesh(), NOW, &world.two_roots());
        all.push(if revokes { world.revoke(key(ADMIN).public()) } else { withdrawal });
        let after = apply(&world, order.iter().map(|index| &all[*index]));
        assert!(!may_change(&after, USER, "a--api", NOW));
        assert_eq!(after.was_entrusted_with(&key(USER).public(), Roles::OPERATE, "a--api"), !revokes);
        assert_eq!(after.access().policies().count(), 1);
    }
}

#[test]
fn a_grant_beyond_its_issuers_rights_is_refused_and_has_no_effect() {
    let world = Fixture::new();
    let acceptance = Statement::Acceptance(Hash::of(&documents(&world)[2]), key(70).public());
    for (statement, at, signers) in [
        (grant(70, Role::Admin, "a", NOW + DAY), NOW, vec![key(ADMIN)]),
        (grant(70, Role::Viewer, "default", NOW + DAY), NOW, vec![key(ADMIN)]),
        (grant(70, Role::Viewer, "a", NOW + 9 * DAY), NOW + 2 * DAY, vec![key(ADMIN)]),
        (grant(70, Role::Viewer, "a", NOW + DAY), NOW, vec![key(USER)]),
        (grant(70, Role::Viewer, "a", NOW + DAY), NOW, vec![world.two_roots()[0].clone()]),
        (acceptance.clone(), NOW, vec![key(70)]),
        (acceptance, NOW + 2 * HOUR, vec![key(70), key(INVITATION)]),
    ] {
        let bytes = statement.clone().sign(world.mesh(), at, &signers.iter().collect::<Vec<_>>());
        let authority = apply(&world, documents(&world).iter().chain([&bytes]));
        assert!(authority.access().check(&Document::open(&bytes, world.mesh(), &Strict).unwrap()).is_err());
        assert_eq!(authority.access().grants_of(&key(70).public()), [], "{statement:?}");
    }
}

#[test]
fn an_admin_cannot_replace_the_roots_policy_or_grant_to_a_stranger() {
    let world = Fixture::new();
    let policy = |source: &str| {
        Statement::Policy(Policy {
            name: "p".parse().unwrap(),
            scope: scope("a"),
            source: source.into(),
            warn_only: false,
        })
    };
    let by_admin = |statement: Statement| statement.sign(world.mesh(), NOW + 2 * HOUR, &[&key(ADMIN)]);
    let mut all = documents(&world);
    all.push(policy("strict").sign(world.mesh(), NOW + HOUR, &world.two_roots()));
    let submit = |statement| {
        let document = Document::open(&by_admin(statement), world.mesh(), &Strict).unwrap();
        apply(&world, &all).access().check_submission(&document, NOW + 2 * HOUR)
    };
    assert!(matches!(submit(policy("")), Err(AccessError::NeedsRootKeys(_))));
    assert_eq!(submit(grant(70, Role::Viewer, "a", NOW + DAY)), Err(AccessError::NeedsInvitation));
    assert_eq!(submit(grant(USER, Role::Viewer, "a", NOW + DAY)), Ok(()));
    all.push(by_admin(policy("")));
    assert_eq!(apply(&world, &all).access().policies().next().unwrap().policy.source, "strict");
}

#[test]
fn the_encodings_are_stable_and_are_no_delegations_for_earlier_releases() {
    let world = Fixture::new();
    let mut all = documents(&world);
    all.push(Statement::Withdrawal(Hash::of(&all[1])).sign(world.mesh(), NOW, &world.two_roots()));
    pinned!("access-documents", &all.concat());
    assert!(all.iter().all(|bytes| world.authority.clone().apply(bytes, &Strict).is_err()));

    let labels = Labels::from_iter(["trusted.orbweave.dev/region=eu".parse().unwrap()]);
    let bytes = pinned!(
        "certificate-with-labels",
        &world.certificate().issue_with_labels(&world.admission, labels.clone())
    );
    assert_eq!(Certificate::verify(&bytes, &world.authority, NOW, &Strict), Ok(world.certificate()));
    assert_eq!(Certificate::labels_unchecked(&bytes), labels);
}
