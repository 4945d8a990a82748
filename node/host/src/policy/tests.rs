use super::child::{check_calls_of, evaluate_one};
use serde_json::json;

fn violations(rules: &str) -> Vec<(String, String)> {
    evaluate_one(format!("package p\n{rules}"), &json!({ "replicas": 2 })).unwrap()
}

#[test]
fn built_in_functions_give_the_results_of_opa() {
    let cases = include_str!("opa-results.txt").lines().filter(|line| !line.starts_with('#'));
    let differs = |case: &&str| violations(&format!("deny contains 1 if {case}")).is_empty();
    assert_eq!(cases.filter(differs).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn rules_deny_as_in_conftest() {
    let found = violations(
        r#"violation contains {"msg": "a", "details": 1} if input.replicas > 1
           deny_b contains "b"
           violation_c contains "c" if input.replicas > 2
           violation_count := 3
           denying contains "d"
           warn contains "e""#,
    );
    assert_eq!(found, [("deny_b".into(), "b".into()), ("violation".into(), "a".into())]);
}

#[test]
fn a_call_that_cannot_work_is_found_wherever_it_is() {
    let check =
        |rules: &str| check_calls_of(format!("package p\n{rules}")).map_err(|error| error.to_string());
    for template in [
        "deny contains CALL if false",
        "deny contains 1 if { false; not CALL }",
        "deny contains 1 if { some x in [CALL]; x }",
        "deny contains 1 if { every x in input { {x: [y | y := 1 + CALL]} } }",
        "deny contains 1 if { input[CALL].a with input as 1 }",
        "deny contains 1 if { input.a with input as CALL }",
        "f(x) := 1 if x else := CALL",
    ] {
        for (call, error) in [
            ("time.now_ns()", "policy:2:"),
            ("rand.intn(`a`, 2)", "rand.intn does not exist"),
            ("startswith(`a`)", "takes 2 arguments, not 1"),
            ("glob.match(`[a-z0-9]`, [], `a`)", "invalid glob"),
        ] {
            let rules = template.replace("CALL", call);
            assert!(check(&rules).unwrap_err().contains(error), "{rules}");
        }
        assert_eq!(check(&template.replace("CALL", "count([])")), Ok(()), "{template}");
    }
    let own_functions = "import rego.v1\nimport data.p as own\ndefault f(_) := 1\na.g(x) := x\n\
        deny contains 1 if { f(1); a.g(1); data.p.f(1); own.a.g(1, y); print(y, set()) }";
    assert_eq!(check(own_functions), Ok(()));
}
