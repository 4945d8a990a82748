//! Manifests as people save, paste and type them.

use super::*;
use std::ffi::OsString;

fn saved(name: &str, bytes: &[u8]) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(name);
    std::fs::write(&path, bytes).unwrap();
    (folder, path)
}

#[test]
fn a_file_is_the_same_in_every_encoding_and_with_every_line_end() {
    let expected = Manifest::parse(WHOLE).unwrap();
    let utf16: Vec<u8> = format!("\u{feff}{WHOLE}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [
        format!("\u{feff}{WHOLE}").into_bytes(),
        utf16,
        WHOLE.replace('\n', "\r\n").into_bytes(),
        WHOLE.replace('\n', "\r").into_bytes(),
        WHOLE.trim_end().as_bytes().to_vec(),
        WHOLE.replace('\n', "  \n").into_bytes(),
    ] {
        let (_folder, path) = saved("hello.yaml", &bytes);
        assert_eq!(ManifestFile::read(&path).unwrap()[0].manifest, expected, "{:?}", &bytes[..8]);
    }
    let (_folder, path) = saved("hello.yaml", b"kind: Service # f\xfcr alle\n");
    let said = ManifestFile::read(&path).unwrap_err().to_string();
    assert!(said.contains("hello.yaml:1:18: ") && said.contains("Windows-1252"), "{said}");
    let (_folder, path) = saved("hello.wasm", &[b"\0asm\x0d\0\x01\0".as_slice(), &[7; 2_000_000]].concat());
    let said = ManifestFile::read(&path).unwrap_err().to_string();
    assert!(said.contains("this is a WebAssembly component"), "{said}");
}

#[test]
fn markers_comments_and_empty_documents_are_no_second_manifest() {
    let expected = Manifest::parse(WHOLE).unwrap();
    let comments = "# a line of a licence\n".repeat(300);
    for text in [
        format!("---\n{WHOLE}"),
        format!("{WHOLE}---\n"),
        format!("{WHOLE}...\n"),
        format!("{WHOLE}---\n# the end\n\n"),
        format!("---\n# nothing\n---\n{WHOLE}...\n---\n---\n"),
        format!("%YAML 1.2\n---\n{WHOLE}"),
        format!("{comments}{WHOLE}{comments}"),
        WHOLE.replace("spec:\n", &format!("spec:\n{comments}")),
    ] {
        assert_eq!(Manifest::parse(&text).as_ref(), Ok(&expected), "{text}");
    }
    let second = error_of(&format!("{WHOLE}---\n---\n# one more\nkind: Service\n"));
    assert_eq!(second, "manifest:16:1: a second document begins here; give each its own file");
}

#[test]
fn a_scalar_may_be_quoted_and_a_truth_value_be_any_word_for_it() {
    let idempotent = |word: &str| {
        let manifest = Manifest::parse(&WHOLE.replace("idempotent: true", &format!("idempotent: {word}")));
        manifest.unwrap().spec.route.unwrap().idempotent
    };
    for word in ["true", "True", "TRUE", "'true'", "\"true\"", "yes", "On"] {
        assert!(idempotent(word), "{word}");
    }
    for word in ["false", "FALSE", "'false'", "no", "Off"] {
        assert!(!idempotent(word), "{word}");
    }
    let quoted =
        WHOLE.replace("replicas: 3", "replicas: \"3\"").replace("concurrency: 8", "concurrency: '8'");
    assert_eq!(Manifest::parse(&quoted), Manifest::parse(WHOLE));
    let jobs = "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: {name: a}\nspec: {jobs: {b: \
                {component: b.wasm, tasks: \"4\", retries: '2'}}}\n";
    let jobs: jobs::Jobs = parse_yaml(jobs).unwrap();
    let job = jobs.spec.jobs.values().next().unwrap();
    assert_eq!((job.tasks, job.retries), (Some(4), 2));
}

#[test]
fn a_character_that_looks_like_another_one_is_named_with_its_place() {
    for (line, instead, place, said) in [
        ("  replicas: 3", "  replicas:\u{a0}3", ":8:12", "a no-break space (U+00A0): write an ordinary one"),
        ("  replicas: 3", "  replicas：3", ":8:11", "a full-width colon (U+FF1A): write : and a blank"),
        ("64Mi }", "64Mi ｝", ":11:40", "a full-width character (U+FF5D): write }"),
        ("  placement:", "\u{a0} placement:", ":9:1", "a no-break space (U+00A0): write an ordinary one"),
        ("  replicas: 3", "  \u{a0}replicas: 3", ":8:3", "a no-break space (U+00A0): write an ordinary one"),
        ("  replicas: 3", "  replicas\u{200b}: 3", ":8:11", "a zero-width space (U+200B): delete it"),
        (
            "  replicas: 3",
            "  rерlicas: 3",
            ":8:4",
            "a letter of another alphabet (U+0435): write a Latin letter",
        ),
        ("replicas: 3", "replicas: ３", ":8:13", "a full-width character (U+FF13): write 3"),
        ("version: 0.10", "version: “0.10”", ":7:12", "a typographic quote (U+201C): write \""),
        ("kind: Service", "kind: Ｓervice", ":2:7", "a full-width character (U+FF33): write S"),
        ("64Mi", "64\u{a0}Mi", ":11:37", "a no-break space (U+00A0): write an ordinary one"),
    ] {
        let error = with(line, instead);
        let begins = format!("manifest{place}: ");
        assert!(
            error.starts_with(&begins) && error.ends_with(&format!("there is {said}")),
            "{instead}: {error}"
        );
    }
    // What is meant as it stands is not blamed for something else.
    let error = error_of(&WHOLE.replace("GREETING: hello", "GREETING: “hello”").replace("10s }", "10s"));
    assert!(error.starts_with("manifest:14:") && !error.contains("quote"), "{error}");
}

#[test]
fn no_break_spaces_that_indent_are_named_whatever_error_follows() {
    let text = "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata:\n  name: a\nspec:\n  component: a.wasm\n";
    let error = error_of(&text.replace("  ", "\u{a0}\u{a0}"));
    assert!(error.starts_with("manifest:4:1: ") && error.contains("a no-break space (U+00A0)"), "{error}");
}

#[test]
fn a_tab_that_indents_is_reported_where_it_stands_and_nowhere_else() {
    let lines = |begin: &str| WHOLE.lines().map(|line| format!("{begin}{line}\n")).collect::<String>();
    for (text, place) in [
        (WHOLE.replace("  replicas", "\treplicas"), "8:1"),
        (WHOLE.replace("  replicas", "  \treplicas"), "8:3"),
        (WHOLE.replace("    requires", "  \trequires"), "10:3"),
        (WHOLE.replace("env: {", "env: {\n\t"), "14:1"),
        (WHOLE.replace("  ", "\t"), "4:1"),
        (lines("\t"), "1:1"),
        (WHOLE.replace("apiVersion", "\tapiVersion"), "1:1"),
    ] {
        let said =
            format!("manifest:{place}: this is not YAML: a tab indents the line; write spaces in its place");
        assert_eq!(error_of(&text), said, "{text}");
    }
    let within_a_text = WHOLE.replace("version: 0.10", "version: |\n      a\n      \tb\n   c: d");
    let error = error_of(&within_a_text);
    assert!(error.starts_with("manifest:10:") && !error.contains("tab"), "{error}");
}

#[test]
fn what_surrounds_a_manifest_on_a_page_is_named() {
    let fenced = error_of(&format!("```yaml\n{WHOLE}```\n"));
    let fence = "the line is a fence of Markdown: delete it";
    assert!(fenced.starts_with("manifest:1:1: ") && fenced.ends_with(fence), "{fenced}");
    let fenced = error_of(&format!("{WHOLE}```\n"));
    assert!(fenced.starts_with("manifest:15:1: ") && fenced.ends_with(fence), "{fenced}");
    let template = with("replicas: 3", "replicas: {{ .Values.replicas }}");
    let said = "the line has the {{ }} of a template: render it first";
    assert!(template.starts_with("manifest:8:13: ") && template.contains(said), "{template}");
}

#[test]
fn a_variable_is_replaced_where_that_is_asked_for_and_else_remarked_upon() {
    let text =
        WHOLE.replace("replicas: 3", "replicas: ${N:-5}").replace("hello, PORT", "'${WHO}: \"x\"', PORT");
    let (_folder, path) = saved("hello.yaml", text.as_bytes());
    let environment = |name: &str| (name == "WHO").then(|| OsString::from("a: {b}"));
    let (files, remarks) = ManifestFile::read_with(&path, Some(&environment)).unwrap();
    let spec = &files[0].manifest.spec;
    assert_eq!((spec.replicas, spec.env["GREETING"].0.as_str()), (Replicas::Count(5), "a: {b}: \"x\""));
    assert_eq!(remarks, []);
    let said = ManifestFile::read(&path).unwrap_err().to_string();
    assert!(
        said.ends_with("but \"${N:-5}\" was given; `--expand-env` puts the value of the variable `N` there"),
        "{said}"
    );

    let (_folder, path) = saved("hello.yaml", text.replace("${N:-5}", "1").as_bytes());
    let (files, remarks) = ManifestFile::read_with(&path, None).unwrap();
    assert_eq!(files[0].manifest.spec.env["GREETING"].0, "${WHO}: \"x\"");
    let said: Vec<String> = remarks.iter().map(ToString::to_string).collect();
    assert!(
        said.len() == 1 && said[0].contains("hello.yaml:13:20: spec.env.GREETING: the variable `WHO`"),
        "{said:?}"
    );
    let unset = ManifestFile::read_with(&path, Some(&|_| None)).unwrap_err().to_string();
    assert!(unset.contains("hello.yaml:13:20: spec.env.GREETING: the variable `WHO` is not set"), "{unset}");

    let bare = with("GREETING: hello", "GREETING: ${WHO}");
    assert!(bare.starts_with("manifest:13:20: ") && bare.contains("; put \"${…}\" in quotes"), "{bare}");
}

#[test]
fn another_kind_or_platform_is_named_before_its_fields() {
    let (_folder, path) = saved("hello.yaml", WHOLE.as_bytes());
    assert!(read_jobs(&path).unwrap_err().to_string().contains("orbweave deploy -f"));
    let kubernetes =
        "apiVersion: v1\nkind: Service\nspec: {ports: []}\n---\napiVersion: apps/v1\nkind: Deployment\n";
    assert!(error_of(kubernetes).contains("a manifest of Kubernetes"), "{}", error_of(kubernetes));
    assert!(error_of("FROM rust:1\nRUN cargo build\n").contains("a Dockerfile"));
    assert!(error_of("just a text\n").contains("must be a map"));
}

#[test]
fn another_platform_is_named_though_it_has_more_yaml_than_ours() {
    for (text, name) in [
        ("x-env: &e {A: b}\nservices:\n  web:\n    environment: *e\n", "a Compose file"),
        ("x-a: &a {A: b}\nx-b: &b {B: c}\nservices:\n  web:\n    <<: *a\n    <<: *b\n", "a Compose file"),
        ("x-name: &n web\nservices:\n  *n : {image: nginx}\n", "a Compose file"),
        ("services:\n  web:\n    ports: !reset []\n", "a Compose file"),
        (
            "apiVersion: apps/v1\nmetadata: {labels: &l {a: b}}\nspec: {selector: *l}\n",
            "a manifest of Kubernetes",
        ),
        ("apiVersion: !!str core.oam.dev/v1beta1\n", "a wadm application"),
    ] {
        let said = error_of(text);
        assert!(said.starts_with(&format!("manifest: this is {name}")), "{text}: {said}");
    }
    let ours = with("replicas: 3", "replicas: &r 3");
    assert!(ours.contains("an anchor is more YAML"), "{ours}");
}
