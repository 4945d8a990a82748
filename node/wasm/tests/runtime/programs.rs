//! Tests running programs to completion, each with its own input and output.

use crate::support::{LIMITS, SECOND, bench, guest};
use bytes::Bytes;
use orbweave_wasm::{CallError, Input, InstanceLimits, Output, Program, Stdio};
use sha2::{Digest, Sha256};
use std::io::Read;
use std::time::Duration;

fn program(args: &[&str], stdin: &[u8]) -> Program {
    let args = ["hash-input"].iter().chain(args).map(|&arg| arg.to_owned()).collect();
    let env = vec![("PLACE".to_owned(), "orbit".to_owned())];
    Program { args, env, stdin: stdin.to_vec().into(), output_max: 1 << 20 }
}

#[tokio::test(flavor = "multi_thread")]
async fn program_reads_its_input_and_returns_its_output() {
    let bench = bench();
    let service = bench.serve(&guest("hash-input"), LIMITS).await;
    assert!(service.exports().program && !service.exports().http);
    let inputs: Vec<Vec<u8>> = (0..20_u8).map(|n| vec![n; usize::from(n) * 10_000]).collect();
    let runs = inputs.iter().map(|input| service.run(program(&[], input), 5 * SECOND));
    for (input, ended) in inputs.iter().zip(futures::future::join_all(runs).await) {
        let ended = ended.unwrap();
        let hash = data_encoding::HEXLOWER.encode(&Sha256::digest(input));
        assert_eq!(
            (ended.status, &ended.stdout[..], &ended.stderr[..]),
            (0, format!("{hash}\n").as_bytes(), &b""[..])
        );
    }
    let ended = service.run(program(&["env", "PLACE"], b""), SECOND).await.unwrap();
    assert_eq!(&ended.stdout[..], b"orbit\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_program_returns_a_status_and_endless_program_times_out() {
    let bench = bench();
    let short = InstanceLimits { call_time: Duration::from_millis(300), ..LIMITS };
    let service = bench.serve(&guest("hash-input"), short).await;
    let ended = service.run(program(&["fail"], b""), SECOND).await.unwrap();
    assert_eq!((ended.status, &ended.stderr[..]), (1, &b"asked to fail\n"[..]));
    let endless = service.run(program(&["spin"], b""), 60 * SECOND).await;
    assert!(matches!(endless, Err(CallError::DeadlineExceeded)), "{endless:?}");
    let other = bench.serve(&guest("greeter"), LIMITS).await.run(program(&[], b""), SECOND).await;
    assert!(matches!(other, Err(CallError::NoSuchFunction(_))), "{other:?}");
}

/// Returns the bytes that the guest `write-output` writes, as described at the top of its source.
fn expected_output(bytes: u64, kind: &str) -> Vec<u8> {
    let letter = |i: u64| b'a' + (i / 64 % 26) as u8;
    let byte = |i: u64| match kind {
        "lines" if (i + 1).is_multiple_of(64) => b'\n',
        "bytes" => (i % 251) as u8,
        _ => letter(i),
    };
    (0..bytes).map(byte).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_output_fails_a_program_that_ignores_write_errors() {
    let bench = bench();
    let service = bench.serve(&guest("write-output"), LIMITS).await;
    let run = |command: &str| {
        let args = ["write-output"].into_iter().chain(command.split(' ')).map(str::to_owned).collect();
        service.run(Program { args, output_max: 100_000, ..Program::default() }, 5 * SECOND)
    };
    let ended = run("stdout 100000 bytes stderr 100000 flat").await.unwrap();
    assert_eq!(ended.status, 0);
    assert!(
        ended.stdout == expected_output(100_000, "bytes") && ended.stderr == expected_output(100_000, "flat")
    );
    for (output, name) in [("stdout", "standard output"), ("stderr", "standard error")] {
        // The other output stays within its limit, and the program does not continue after the failed write.
        let failed = run(&format!("{output} 100001 lines stdout 10 flat")).await.unwrap_err().to_string();
        assert!(
            failed
                .contains(&format!("the {name} is incomplete: the program wrote more than the 100000 bytes"))
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn program_streams_input_and_spills_output_to_disk() {
    let (bench, dir) = (bench(), tempfile::tempdir().unwrap());
    let service = bench.serve(&guest("write-output"), LIMITS).await;
    let output = || Output::in_folder(dir.path(), 40 << 20, 1 << 10);
    let (stdout, stderr) = (output(), output());
    let args = ["write-output", "stdout", "20000000", "lines", "stderr", "5000", "bytes"].map(str::to_owned);
    let program = Program { args: args.to_vec(), ..Program::default() };
    let stdio = Stdio::new(Bytes::new().into(), stdout.clone(), stderr.clone());
    assert_eq!(service.run_with(program, stdio, 10 * SECOND).await, Ok(0));
    assert!(stderr.finish().unwrap().into_bytes().unwrap() == expected_output(5_000, "bytes"));

    // Stream the first program's output into a second program.
    let (all, none) = (expected_output(20_000_000, "lines"), Output::in_memory(0));
    let mut piped = stdout.finish().unwrap();
    assert_eq!(piped.len(), all.len() as u64);
    let mut bytes = Vec::new();
    piped.read_to_end(&mut bytes).unwrap();
    assert!(bytes == all);
    let reader = bench.serve(&guest("hash-input"), LIMITS).await;
    let hash = Output::in_memory(100);
    let stdio = Stdio::new(Input::reader(std::io::Cursor::new(bytes)), hash.clone(), none);
    assert_eq!(reader.run_with(program_named("hash-input"), stdio, 10 * SECOND).await, Ok(0));
    let hash = hash.finish().unwrap().into_bytes().unwrap();
    assert_eq!(&hash[..], format!("{}\n", data_encoding::HEXLOWER.encode(&Sha256::digest(&all))).as_bytes());
}

fn program_named(name: &str) -> Program {
    Program { args: vec![name.to_owned()], ..Program::default() }
}
