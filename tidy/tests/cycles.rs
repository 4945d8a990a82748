//! The parts of a crate have no import cycle.

use orbweave_tidy::metadata::Metadata;
use orbweave_tidy::{assert_clean, cycles, imports, tree};
use std::path::Path;

#[test]
fn no_crate_has_an_import_cycle() {
    let (repository, sources) = (tree::root(), tree::rust_files());
    let mut findings = Vec::new();
    for (name, member) in &Metadata::load().members {
        let manifest = Path::new(&member.manifest).strip_prefix(&repository).unwrap();
        let directory = manifest.parent().unwrap().to_string_lossy().replace('\\', "/");
        let roots = cycles::crate_roots(&directory, &sources);
        assert!(!roots.is_empty(), "{name} has no crate root in {directory}/src");
        findings.extend(roots.into_iter().flat_map(|root| cycles::findings(root, &sources)));
    }
    assert_clean(&findings);
}

const ROOT: &str = "x/src/lib.rs";
const NONE: [&str; 0] = [];

/// Builds a crate with the parts `a`, `b` and `c`. `lib` is the rest of its `lib.rs`.
fn sample(lib: &str, files: &[(&str, &str)]) -> Vec<(String, String)> {
    let files = files.iter().map(|(path, text)| (format!("x/src/{path}"), (*text).to_owned()));
    files.chain([(ROOT.to_owned(), format!("mod a; pub mod b; mod c;\n{lib}"))]).collect()
}

fn edges(lib: &str, files: &[(&str, &str)]) -> Vec<String> {
    let imports = imports::between_parts(ROOT, &sample(lib, files));
    imports.iter().map(|import| format!("{} -> {}", import.from, import.to)).collect()
}

fn findings(lib: &str, files: &[(&str, &str)]) -> Vec<String> {
    cycles::findings(ROOT, &sample(lib, files)).iter().map(ToString::to_string).collect()
}

#[test]
fn a_path_from_the_crate_root_is_an_import() {
    for code in [
        "use crate::b;",
        "pub use crate::b::B as C;",
        "use crate::b::*;",
        "fn f() { use crate::b::B; }",
        "fn f() -> Vec<crate::b::B> { Vec::new() }",
        "fn f() { g(0..crate::b::MAX) }",
        "macro_rules! m { () => { $crate::b::f() }; }",
    ] {
        assert_eq!(edges("", &[("a.rs", code)]), ["a -> b"], "{code}");
    }
}

#[test]
fn each_member_of_a_group_is_an_import() {
    let code = "use crate::{a::A, b::{self, c, B as D}, c::*};";
    assert_eq!(edges("", &[("a.rs", code)]), ["a -> b", "a -> c"]);
    assert_eq!(edges("", &[("a.rs", "use crate::b::{c, d};")]), ["a -> b"]);
    assert_eq!(edges("", &[("a.rs", "use {crate::b::B, std::fmt};")]), ["a -> b"]);
}

#[test]
fn a_super_path_is_an_import_only_if_it_leaves_the_part() {
    assert_eq!(edges("", &[("a.rs", "use super::b::B;")]), ["a -> b"]);
    assert_eq!(edges("", &[("a/mod.rs", "use super::b::B;")]), ["a -> b"]);
    let child = "use super::b::B; use super::super::c::C;";
    assert_eq!(edges("", &[("a.rs", "mod child;"), ("a/child.rs", child)]), ["a -> c"]);
    assert_eq!(edges("", &[("a.rs", &format!("mod child {{ {child} }}"))]), ["a -> c"]);
}

#[test]
fn a_reexported_name_belongs_to_the_part_that_defines_it() {
    for lib in
        ["pub use b::B;", "pub use b::{A, inner::B};", "pub use crate::b::Old as B;", "use self::b::B;"]
    {
        assert_eq!(edges(lib, &[("a.rs", "use crate::B;")]), ["a -> b"], "{lib}");
    }
    assert_eq!(edges("pub use other_crate::B;", &[("a.rs", "use crate::B;")]), NONE);
}

#[test]
fn a_reexported_function_can_have_the_name_of_a_part() {
    assert_eq!(edges("pub use c::b;", &[("a.rs", "fn f() { crate::b() }")]), ["a -> c"]);
    assert_eq!(edges("pub use c::b;", &[("a.rs", "use crate::b::B;")]), ["a -> b"]);
}

#[test]
fn a_glob_reexport_is_followed() {
    for c in ["pub struct C;", "pub use other_crate::C;", "mod d { pub const fn C() {} } pub use d::*;"] {
        let files = [("a.rs", "use crate::C;"), ("b.rs", "pub struct B; struct C;"), ("c.rs", c)];
        assert_eq!(edges("pub use b::*; pub use c::*;", &files), ["a -> c"], "{c}");
    }
}

#[test]
fn a_glob_import_of_the_root_imports_the_names_that_are_used() {
    let a = "use super::*; struct C; fn f(c: C) -> B { c.b }";
    assert_eq!(edges("pub use b::B; pub use c::C;", &[("a.rs", a)]), ["a -> b"]);
}

#[test]
fn the_items_of_the_root_are_a_part() {
    let files = [("a.rs", "use crate::Error;")];
    assert_eq!(edges("pub use a::A; pub struct Error;", &files), ["a -> lib.rs"]);
    for lib in ["pub use a::A; pub struct Error(A);", "pub struct Error; fn f() { a::f() }"] {
        assert_eq!(edges(lib, &files), ["lib.rs -> a", "a -> lib.rs"], "{lib}");
        assert_eq!(findings(lib, &files).len(), 1, "{lib}");
    }
}

#[test]
fn an_inline_module_of_the_root_is_a_part() {
    let files = [("a.rs", "use crate::limit::MAX;")];
    assert_eq!(edges("pub mod limit { use super::b::B; }", &files), ["a -> limit", "limit -> b"]);
}

#[test]
fn comments_literals_and_tests_are_ignored() {
    let a = r#"
        /// See [`crate::b`].
        const TEXT: &str = "crate::b::B"; /* crate::b */
        #[cfg(test)]
        mod inline { use crate::b::B; }
        #[cfg(test)]
        mod tests;
        use crate::c::C;
    "#;
    let import = "use crate::b::B;";
    assert_eq!(edges("", &[("a.rs", a), ("a/tests.rs", import)]), ["a -> c"]);
    assert_eq!(edges("", &[("a.rs", a), ("a/tests/mod.rs", import)]), ["a -> c"]);
}

#[test]
fn imports_in_one_direction_are_accepted() {
    assert_eq!(findings("", &[("a.rs", "use crate::{b, c};"), ("b.rs", "use crate::c;")]), NONE);
}

#[test]
fn a_finding_shows_the_shortest_cycle_with_the_location_of_each_import() {
    let files =
        [("a.rs", "use crate::b;"), ("b.rs", "\nuse crate::c;"), ("c.rs", "use crate::{\n a,\n b,\n};")];
    let expected = "x/src/lib.rs: import cycle among a, b, c; the shortest is:
  x/src/b.rs:2: b imports c
  x/src/c.rs:3: c imports b";
    assert_eq!(findings("", &files), [expected]);
}

#[test]
fn separate_cycles_are_separate_findings() {
    let files = [("a.rs", "use crate::b;"), ("b.rs", "use crate::{a, c};"), ("c.rs", "use crate::d;")];
    assert_eq!(findings("mod d { use crate::c; }", &files).len(), 2);
}

#[test]
fn libraries_and_programs_are_crate_roots() {
    let files = ["a.rs", "main.rs", "bin/one.rs", "bin/two/main.rs", "bin/two/a.rs"].map(|path| (path, ""));
    let expected = ["x/src/main.rs", "x/src/bin/one.rs", "x/src/bin/two/main.rs", ROOT];
    assert_eq!(cycles::crate_roots("x", &sample("", &files)), expected);
}
