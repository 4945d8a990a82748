//! Tests the file access that manifests grant to services and jobs.

use crate::support::{Mesh, Node, acquire_permit, http_request, manifest, secs, wait_for};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = secs(60);
/// A Rust service that stores request bodies in files. The path is relative to the directory that `manifest`
/// uses.
const SERVICE: &str = "../toolchains/dist/rust-files";
const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../components/toolchains/dist/c-files.wasm");

async fn send_request(node: &Node, path: &str, body: &str) -> (u16, String) {
    let response = http_request(node.ingress(), "files.mesh", path, body.to_owned()).await.unwrap();
    (response.status.as_u16(), response.text())
}

fn is_missing((status, text): &(u16, String)) -> bool {
    *status == 404 && text.contains("os error")
}

fn count_file_entries(node: &Node) -> usize {
    std::fs::read_dir(node.dir.files()).map_or(0, Iterator::count)
}

fn service_manifest(assets: &Path, replicas: u32) -> String {
    let uses = format!("uses: {{ files: {{ /tmp: 1Mi, /assets: {} }} }}", assets.display());
    manifest("files", SERVICE, &format!("replicas: {replicas}\n{uses}\nroute: {{ host: files.mesh }}\n"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_has_its_assets_on_every_node_and_a_scratch_dir_per_replica() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &["--scratch=0"])]).await;
    let assets = mesh.root.path().join("assets");
    std::fs::create_dir(&assets).unwrap();
    std::fs::write(assets.join("logo.txt"), "a logo").unwrap();
    let path = mesh.root.path().join("files.yaml");
    std::fs::write(&path, service_manifest(&assets, 2)).unwrap();
    let path = path.to_str().unwrap();
    let node = &mesh.nodes[0];
    let planned = node.run(&["plan", "-f", path]).await.stdout;
    assert!(planned.contains("spec.uses.files./tmp"), "{planned}");
    let deployed = node.run(&["deploy", "-f", path]).await;
    assert!(deployed.stderr.contains("bundled 1 file (6 B) with the component, for /assets"), "{deployed:?}");
    assert!(deployed.ok().contains("; may use files /assets, /tmp\n"));
    let described = node.run(&["describe", "files"]).await.ok();
    for line in ["files /assets: bundled with the component, read-only", "files /tmp: scratch, 1Mi"] {
        assert!(described.contains(line), "{described}");
    }
    assert!(node.run(&["deploy", "-f", path]).await.ok().contains("is unchanged"));

    // The third node has no scratch space, so it gets no replica.
    let ids = mesh.ids().await;
    mesh.wait_for_replicas("files", 2, &ids[..2], TIMEOUT).await;
    let [one, two] = [&mesh.nodes[0], &mesh.nodes[1]];
    for node in [one, two] {
        wait_for("the asset", TIMEOUT, async || {
            (send_request(node, "/assets/logo.txt", "").await == (200, "a logo".to_owned())).then_some(())
        })
        .await;
        assert_eq!(send_request(node, "/assets/logo.txt", "mine").await.0, 403);
    }
    assert_eq!(send_request(one, "/tmp/a", "kept").await.0, 200);
    let mut seen = BTreeSet::new();
    wait_for("one replica has the file and the other has not", TIMEOUT, async || {
        for node in [one, two] {
            let response = send_request(node, "/tmp/a", "").await;
            assert!(response == (200, "kept".to_owned()) || is_missing(&response), "{response:?}");
            seen.insert(response.0);
        }
        (seen.len() == 2).then_some(())
    })
    .await;

    // The scratch directory's size limit is enforced.
    assert_eq!(send_request(one, "/tmp/large", &"x".repeat(2 << 20)).await.0, 507);

    // Files left by a crash are removed at the next start.
    let node = &mut mesh.nodes[0];
    assert!(count_file_entries(node) > 0);
    let leftovers: BTreeSet<_> =
        std::fs::read_dir(node.dir.files()).unwrap().map(|e| e.unwrap().path()).collect();
    node.kill();
    assert!(leftovers.iter().all(|path| path.exists()));
    node.up().await;
    wait_for("an empty folder", TIMEOUT, async || leftovers.iter().all(|path| !path.exists()).then_some(()))
        .await;
    node.run(&["delete", "files"]).await.ok();
    wait_for("no folder is left", TIMEOUT, async || {
        mesh.nodes.iter().all(|n| count_file_entries(n) == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "compiles an interpreter, which takes minutes: .ci/night projects"]
async fn python_and_javascript_programs_can_access_their_files() {
    let built = crate::toolchains::built_dir();
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let (root, path) = (mesh.root.path(), mesh.root.path().join("jobs.yaml"));
    std::fs::write(root.join("names.txt"), "Ada").unwrap();
    let python = "python: Ada and a temporary file\nkept.txt\nPermissionError\n";
    for (language, expected) in [("python", python), ("javascript", "javascript: Ada\n")] {
        let program = built.join(format!("{language}-files.wasm"));
        let job = format!(
            "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: {{ name: {language} }}\nspec:\n  jobs:\n    read:\n      \
             component: {}\n      uses: {{ files: {{ /tmp: 1Mi, /assets/names.txt: names.txt }} }}\n",
            program.display()
        );
        std::fs::write(&path, job).unwrap();
        assert_eq!(mesh.nodes[0].run(&["job", "run", "-f", path.to_str().unwrap()]).await.ok(), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_read_their_assets_and_oversized_assets_are_rejected_immediately() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let root = mesh.root.path();
    std::fs::write(root.join("names.txt"), "Ada").unwrap();
    let write = |name: &str, asset: &str| {
        let job = format!(
            "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: {{ name: {name} }}\nspec:\n  jobs:\n    read:\n      \
             component: {PROGRAM}\n      tasks: 2\n      args: [get, /in/names.txt, put, /tmp/a, x, list, /tmp]\n      \
             uses: {{ files: {{ /tmp: 1Mi, /in/names.txt: {asset} }} }}\n"
        );
        std::fs::write(root.join("jobs.yaml"), job).unwrap();
    };
    let path = root.join("jobs.yaml");
    let run = ["job", "run", "-f", path.to_str().unwrap()];
    write("names", "names.txt");
    // Each task starts with an empty scratch directory.
    assert_eq!(mesh.nodes[0].run(&run).await.ok(), "Ada\ndone\na \n".repeat(2));

    std::fs::File::create(root.join("large")).unwrap().set_len(1 << 40).unwrap();
    write("large", "large");
    let started = Instant::now();
    let refused = mesh.nodes[0].run(&run).await.failed();
    assert!(refused.contains("`uses.files` total 1024.0 GiB") && refused.contains("blobstore"), "{refused}");
    assert!(started.elapsed() < secs(2), "{:?}", started.elapsed());
    write("missing", "missing.txt");
    let refused = mesh.nodes[0].run(&run).await.failed();
    assert!(
        refused.contains("cannot read ") && refused.contains("missing.txt from `uses.files`"),
        "{refused}"
    );
}
