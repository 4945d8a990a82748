//! Tests for the encodings, paste artefacts and typos that occur in hand-written manifests.

use super::*;
use std::ffi::OsString;

fn write_temp_file(name: &str, bytes: &[u8]) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    std::fs::write(&path, bytes).unwrap();
    (dir, path)
}

#[test]
fn manifest_parses_the_same_in_every_encoding_and_line_ending() {
    let expected = Manifest::parse(FULL_MANIFEST).unwrap();
    let utf16: Vec<u8> =
        format!("\u{feff}{FULL_MANIFEST}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [
        format!("\u{feff}{FULL_MANIFEST}").into_bytes(),
        utf16,
        FULL_MANIFEST.replace('\n', "\r\n").into_bytes(),
        FULL_MANIFEST.replace('\n', "\r").into_bytes(),
        FULL_MANIFEST.trim_end().as_bytes().to_vec(),
        FULL_MANIFEST.replace('\n', "  \n").into_bytes(),
    ] {
        let (_dir, path) = write_temp_file("hello.yaml", &bytes);
        assert_eq!(ManifestFile::read(&path).unwrap()[0].manifest, expected, "{:?}", &bytes[..8]);
    }
    let (_dir, path) = write_temp_file("hello.yaml", b"kind: Service # f\xfcr alle\n");
    let message = ManifestFile::read(&path).unwrap_err().to_string();
    assert!(message.contains("hello.yaml:1:18: ") && message.contains("Windows-1252"), "{message}");
    let (_dir, path) =
        write_temp_file("hello.wasm", &[b"\0asm\x0d\0\x01\0".as_slice(), &[7; 2_000_000]].concat());
    let message = ManifestFile::read(&path).unwrap_err().to_string();
    assert!(message.contains("this is a WebAssembly component"), "{message}");
}

#[test]
fn markers_comments_and_empty_documents_are_ignored() {
    let expected = Manifest::parse(FULL_MANIFEST).unwrap();
    let comments = "# a line of a licence\n".repeat(300);
    for text in [
        format!("---\n{FULL_MANIFEST}"),
        format!("{FULL_MANIFEST}---\n"),
        format!("{FULL_MANIFEST}...\n"),
        format!("{FULL_MANIFEST}---\n# the end\n\n"),
        format!("---\n# nothing\n---\n{FULL_MANIFEST}...\n---\n---\n"),
        format!("%YAML 1.2\n---\n{FULL_MANIFEST}"),
        format!("{comments}{FULL_MANIFEST}{comments}"),
        FULL_MANIFEST.replace("spec:\n", &format!("spec:\n{comments}")),
    ] {
        assert_eq!(Manifest::parse(&text).as_ref(), Ok(&expected), "{text}");
    }
    let second = parse_error(&format!("{FULL_MANIFEST}---\n---\n# one more\nkind: Service\n"));
    assert_eq!(
        second,
        "manifest:16:1: a second YAML document starts here; put each document in its own file"
    );
}

#[test]
fn scalars_may_be_quoted_and_booleans_accept_all_spellings() {
    let idempotent = |word: &str| {
        let manifest =
            Manifest::parse(&FULL_MANIFEST.replace("idempotent: true", &format!("idempotent: {word}")));
        manifest.unwrap().spec.route.unwrap().idempotent
    };
    for word in ["true", "True", "TRUE", "'true'", "\"true\"", "yes", "On"] {
        assert!(idempotent(word), "{word}");
    }
    for word in ["false", "FALSE", "'false'", "no", "Off"] {
        assert!(!idempotent(word), "{word}");
    }
    let quoted =
        FULL_MANIFEST.replace("replicas: 3", "replicas: \"3\"").replace("concurrency: 8", "concurrency: '8'");
    assert_eq!(Manifest::parse(&quoted), Manifest::parse(FULL_MANIFEST));
    let jobs = "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: {name: a}\nspec: {jobs: {b: \
                {component: b.wasm, tasks: \"4\", retries: '2'}}}\n";
    let jobs: Jobs = parse_yaml(jobs).unwrap();
    let job = jobs.spec.jobs.values().next().unwrap();
    assert_eq!((job.tasks, job.retries), (Some(4), 2));
}

#[test]
fn confusable_character_is_reported_with_its_position() {
    for (line, replacement, place, message) in [
        (
            "  replicas: 3",
            "  replicas:\u{a0}3",
            ":8:12",
            "a no-break space (U+00A0): write an ordinary space",
        ),
        ("  replicas: 3", "  replicas：3", ":8:11", "a full-width colon (U+FF1A): write : and a space"),
        ("64Mi }", "64Mi ｝", ":11:40", "a full-width character (U+FF5D): write }"),
        ("  placement:", "\u{a0} placement:", ":9:1", "a no-break space (U+00A0): write an ordinary space"),
        (
            "  replicas: 3",
            "  \u{a0}replicas: 3",
            ":8:3",
            "a no-break space (U+00A0): write an ordinary space",
        ),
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
        ("64Mi", "64\u{a0}Mi", ":11:37", "a no-break space (U+00A0): write an ordinary space"),
    ] {
        let error = error_with(line, replacement);
        let prefix = format!("manifest{place}: ");
        assert!(
            error.starts_with(&prefix) && error.ends_with(&format!("found {message}")),
            "{replacement}: {error}"
        );
    }
    // Intentional typographic quotes are not blamed for an unrelated error.
    let error =
        parse_error(&FULL_MANIFEST.replace("GREETING: hello", "GREETING: “hello”").replace("10s }", "10s"));
    assert!(error.starts_with("manifest:14:") && !error.contains("quote"), "{error}");
}

#[test]
fn no_break_space_indentation_is_reported_instead_of_the_resulting_error() {
    let text = "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata:\n  name: a\nspec:\n  component: a.wasm\n";
    let error = parse_error(&text.replace("  ", "\u{a0}\u{a0}"));
    assert!(error.starts_with("manifest:4:1: ") && error.contains("a no-break space (U+00A0)"), "{error}");
}

#[test]
fn only_indenting_tabs_are_reported_and_at_their_position() {
    let lines =
        |prefix: &str| FULL_MANIFEST.lines().map(|line| format!("{prefix}{line}\n")).collect::<String>();
    for (text, place) in [
        (FULL_MANIFEST.replace("  replicas", "\treplicas"), "8:1"),
        (FULL_MANIFEST.replace("  replicas", "  \treplicas"), "8:3"),
        (FULL_MANIFEST.replace("    requires", "  \trequires"), "10:3"),
        (FULL_MANIFEST.replace("env: {", "env: {\n\t"), "14:1"),
        (FULL_MANIFEST.replace("  ", "\t"), "4:1"),
        (lines("\t"), "1:1"),
        (FULL_MANIFEST.replace("apiVersion", "\tapiVersion"), "1:1"),
    ] {
        let message = format!(
            "manifest:{place}: invalid YAML: the line is indented with a tab; indent the line with spaces"
        );
        assert_eq!(parse_error(&text), message, "{text}");
    }
    let tab_in_string = FULL_MANIFEST.replace("version: 0.10", "version: |\n      a\n      \tb\n   c: d");
    let error = parse_error(&tab_in_string);
    assert!(error.starts_with("manifest:10:") && !error.contains("tab"), "{error}");
}

#[test]
fn markdown_fences_and_template_expressions_are_reported() {
    let fenced = parse_error(&format!("```yaml\n{FULL_MANIFEST}```\n"));
    let fence = "the line is a Markdown code fence: delete it";
    assert!(fenced.starts_with("manifest:1:1: ") && fenced.ends_with(fence), "{fenced}");
    let fenced = parse_error(&format!("{FULL_MANIFEST}```\n"));
    assert!(fenced.starts_with("manifest:15:1: ") && fenced.ends_with(fence), "{fenced}");
    let template = error_with("replicas: 3", "replicas: {{ .Values.replicas }}");
    let message = "the line contains a {{ }} template expression: render the template first";
    assert!(template.starts_with("manifest:8:13: ") && template.contains(message), "{template}");
}

#[test]
fn variables_are_expanded_on_request_and_otherwise_produce_warnings() {
    let text = FULL_MANIFEST
        .replace("replicas: 3", "replicas: ${N:-5}")
        .replace("hello, PORT", "'${WHO}: \"x\"', PORT");
    let (_dir, path) = write_temp_file("hello.yaml", text.as_bytes());
    let environment = |name: &str| (name == "WHO").then(|| OsString::from("a: {b}"));
    let (files, warnings) = ManifestFile::read_with(&path, Some(&environment), None).unwrap();
    let spec = &files[0].manifest.spec;
    assert_eq!((spec.replicas, spec.env["GREETING"].0.as_str()), (Replicas::Count(5), "a: {b}: \"x\""));
    assert_eq!(warnings, []);
    let message = ManifestFile::read(&path).unwrap_err().to_string();
    assert!(
        message.ends_with("but \"${N:-5}\" was given; use `--expand-env` to substitute the variable `N`"),
        "{message}"
    );

    let (_dir, path) = write_temp_file("hello.yaml", text.replace("${N:-5}", "1").as_bytes());
    let (files, warnings) = ManifestFile::read_with(&path, None, None).unwrap();
    assert_eq!(files[0].manifest.spec.env["GREETING"].0, "${WHO}: \"x\"");
    let message: Vec<String> = warnings.iter().map(ToString::to_string).collect();
    assert!(
        message.len() == 1 && message[0].contains("hello.yaml:13:20: spec.env.GREETING: the variable `WHO`"),
        "{message:?}"
    );
    let unset = ManifestFile::read_with(&path, Some(&|_| None), None).unwrap_err().to_string();
    assert!(unset.contains("hello.yaml:13:20: spec.env.GREETING: the variable `WHO` is not set"), "{unset}");

    let bare = error_with("GREETING: hello", "GREETING: ${WHO}");
    assert!(bare.starts_with("manifest:13:20: ") && bare.contains("; put \"${…}\" in quotes"), "{bare}");
}

#[test]
fn wrong_kind_or_platform_is_reported_before_field_errors() {
    let (_dir, path) = write_temp_file("hello.yaml", FULL_MANIFEST.as_bytes());
    assert!(Jobs::read(&path, None).unwrap_err().to_string().contains("orbweave deploy -f"));
    let kubernetes =
        "apiVersion: v1\nkind: Service\nspec: {ports: []}\n---\napiVersion: apps/v1\nkind: Deployment\n";
    assert!(parse_error(kubernetes).contains("a Kubernetes manifest"), "{}", parse_error(kubernetes));
    assert!(parse_error("FROM rust:1\nRUN cargo build\n").contains("a Dockerfile"));
    assert!(parse_error("just a text\n").contains("must be a map"));
}

#[test]
fn foreign_manifest_is_detected_despite_unsupported_yaml_features() {
    for (text, name) in [
        ("x-env: &e {A: b}\nservices:\n  web:\n    environment: *e\n", "a Compose file"),
        ("x-a: &a {A: b}\nx-b: &b {B: c}\nservices:\n  web:\n    <<: *a\n    <<: *b\n", "a Compose file"),
        ("x-name: &n web\nservices:\n  *n : {image: nginx}\n", "a Compose file"),
        ("services:\n  web:\n    ports: !reset []\n", "a Compose file"),
        (
            "apiVersion: apps/v1\nmetadata: {labels: &l {a: b}}\nspec: {selector: *l}\n",
            "a Kubernetes manifest",
        ),
        ("apiVersion: !!str core.oam.dev/v1beta1\n", "a wasmCloud wadm application"),
    ] {
        let message = parse_error(text);
        assert!(message.starts_with(&format!("manifest: this is {name}")), "{text}: {message}");
    }
    let ours = error_with("replicas: 3", "replicas: &r 3");
    assert!(ours.contains("an anchor is not supported"), "{ours}");
}
