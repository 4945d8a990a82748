//! Tests that sans-IO code does not access its environment, and that no placeholder macros remain.

use orbweave_tidy::{assert_clean, calls, tree};

const CORE: &str = "node/core/src/node.rs";

#[test]
fn sans_io_crates_read_no_clock_no_randomness_no_disk_and_no_network() {
    let sources = tree::rust_files();
    assert_clean(&sources.iter().flat_map(|(path, text)| calls::ambient(path, text)).collect::<Vec<_>>());
}

#[test]
fn only_the_platform_crate_makes_system_specific_calls() {
    let sources = tree::rust_files();
    assert_clean(
        &sources.iter().flat_map(|(path, text)| calls::system_specific(path, text)).collect::<Vec<_>>(),
    );
    assert_eq!(calls::system_specific("node/cli/src/lib.rs", "use std::os::unix::fs::FileExt;").len(), 1);
}

#[test]
fn nothing_is_left_unfinished() {
    let sources = tree::rust_files();
    assert_clean(&sources.iter().flat_map(|(path, text)| calls::unfinished(path, text)).collect::<Vec<_>>());
}

#[test]
fn every_sans_io_directory_contains_sources() {
    let sources = tree::rust_files();
    for dir in calls::SANS_IO {
        assert!(sources.iter().any(|(path, _)| path.starts_with(&format!("{dir}/src/"))), "{dir}");
    }
}

#[test]
fn each_forbidden_call_is_reported_with_its_line() {
    for (word, _) in calls::FORBIDDEN_IN_SANS_IO {
        let source = format!(
            "//! A page.\n\nfn f() {{\n    m!({word}{});\n}}\n",
            if word.ends_with('(') { ")" } else { "" }
        );
        let findings = calls::ambient(CORE, &source);
        assert!(findings.iter().any(|f| f.location == format!("{CORE}:4")), "{word} was not reported");
    }
}

#[test]
fn each_unfinished_macro_is_found() {
    for word in calls::UNFINISHED {
        assert_eq!(calls::unfinished("node/src/main.rs", &format!("fn f() {{ {word}(x) }}")).len(), 1);
    }
}

#[test]
fn comments_literals_tests_and_longer_identifiers_are_ignored() {
    for source in [
        "// Instant::now is not for us\n/* HashMap /* nested HashMap */ HashMap */ fn f() {}",
        r####"const WHY: &str = "no \" HashMap"; const RAW: &str = r#"a " HashMap"#; const B: &[u8] = br"HashMap";"####,
        "fn f<'a>(q: char) -> &'a str { if q == '\"' || q == '\\'' { \"HashMap\" } else { \"\" } }",
        "#[cfg(test)]\n#[allow(clippy::disallowed_types)]\nmod tests { fn f() { let m: HashMap<u8, [u8; 2]> = x; } }",
        "fn f() { let r#type = MyHashMapLike::new(); refs::new(); }",
    ] {
        assert_clean(&calls::ambient(CORE, source));
    }
    assert_clean(&calls::ambient("node/core/src/tests.rs", "use std::collections::HashMap;"));
    assert_clean(&calls::ambient("mesh/net/src/lib.rs", "use std::collections::HashMap;"));
}

#[test]
fn code_after_a_test_module_or_literal_is_still_checked() {
    for source in [
        "#[cfg(test)]\nmod tests;\nuse std::collections::HashMap;",
        "#[cfg(test)]\nmod tests { fn f() {} }\nuse std::collections::HashMap;",
        "const Q: char = '\"'; use std::collections::HashMap; const R: char = '\"';",
        "const RAW: &str = r#\"a\"#; use std::collections::HashMap;",
        "/* closed */ use std::collections::HashMap; // open",
    ] {
        assert_eq!(calls::ambient(CORE, source).len(), 1, "not reported in {source}");
    }
}
