//! Errors without a cluster: invalid files, and servers that are not elastickv.

use std::convert::Infallible;
use std::fs;
use std::future::{Ready, ready};
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::process::{Command, Output};
use std::task::{Context, Poll};

use anyhow::{Context as _, Result};
use elastickv_tests::ports;
use elastickv_tests::scratch::Scratch;
use elastickv_tests::transcripts::Operator;
use rustix::process::{Pid, Signal, kill_process};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn errors_without_a_cluster_match_their_transcripts() -> Result<()> {
    let scratch = Scratch::new("desk")?;
    let mut operator = Operator::at(&scratch.path().join("operator"))?;
    operator.expect_error("EK-0010", "certs client a/b", 2)?;
    operator.advice("EK-0010").shows("client");
    context_file(&mut operator)?;
    wrapping_keys(&mut operator)?;
    data_directories(&mut operator)?;
    listeners(&mut operator)?;
    other_services(&mut operator).await?;
    interruptions(&mut operator)?;
    operator.compare_with_golden()
}

/// Another process holds the lock of the context file.
fn context_file(operator: &mut Operator) -> Result<()> {
    operator.run_successfully("context add test --endpoint a.example:1")?;
    let lock = fs::File::create(operator.home().join("elastickv/admin.yaml.lock"))?;
    lock.lock()?;
    operator.expect_error_concurrently("EK-0015", "context remove test", 11).map(drop)
}

fn wrapping_keys(operator: &mut Operator) -> Result<()> {
    symlink("loop", operator.home().join("loop"))?;
    let file = operator.home().join("loop/kek.bin");
    operator.expect_error("EK-1502", &format!("kms check file:{}", file.display()), 12)?;
    operator.set_environment_variable("A_WRAPPING_KEY", &"5a".repeat(32));
    operator.expect_error("EK-1506", "kms check env:A_WRAPPING_KEY", 0)?;
    operator.advice("EK-1506").with("FILE", "kek.bin").shows("kek.bin");
    Ok(())
}

fn data_directories(operator: &mut Operator) -> Result<()> {
    let directory = operator.home().join("directory");
    fs::create_dir_all(&directory)?;
    operator.expect_error("EK-1702", "doctor --data-dir directory", 2)?;
    let _socket = UnixListener::bind(directory.join("socket"))?;
    fs::write(directory.join("identity"), "n1\n")?;
    fs::write(operator.home().join("canaries"), "text:a-canary-that-is-in-no-file\n")?;
    operator.expect_error("EK-1703", "encryption scan --data-dir directory --canary-file canaries", 0)?;
    Ok(())
}

fn listeners(operator: &mut Operator) -> Result<()> {
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let address = silent.local_addr()?;
    operator.add_placeholder(address, "10.0.0.99:50051");
    let line = format!("kv get colour --endpoint {address} --deadline 1s");
    operator.expect_error_concurrently("EK-1006", &line, 5).map(drop)
}

/// A server that answers every call with an unknown error.
#[derive(Clone, Debug)]
struct UnknownServer;

impl NamedService for UnknownServer {
    const NAME: &'static str = "RawKV";
}

impl<B> Service<http::Request<B>> for UnknownServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _request: http::Request<B>) -> Self::Future {
        ready(Ok(Status::data_loss("a reason of a later release").into_http()))
    }
}

async fn other_services(operator: &mut Operator) -> Result<()> {
    let address = ports::free()?;
    operator.add_placeholder(address, "10.0.0.98:50051");
    let listener = tokio::net::TcpListener::bind(address).await?;
    tokio::spawn(
        Server::builder().add_service(UnknownServer).serve_with_incoming(TcpIncoming::from(listener)),
    );
    operator.expect_error("EK-0099", &format!("kv get colour --endpoint {address}"), 1)?;
    operator.advice("EK-0099").shows("elastickv-admin");
    operator.expect_error("EK-1005", &format!("kv show colour --endpoint {address}"), 5)?;
    Ok(())
}

/// Interrupt a command while it waits for the server's first answer.
fn interruptions(operator: &mut Operator) -> Result<()> {
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let address = silent.local_addr()?;
    operator.add_placeholder(address, "10.0.0.99:50051");
    for (code, status, signal) in [("EK-0008", 130, Signal::INT), ("EK-0009", 143, Signal::TERM)] {
        let line = format!("cluster status --endpoint {address} --deadline 60s --timeout 60s");
        let begin = operator.recorded().len();
        let text_output = interrupt(operator.command(&line, &[]), &silent, signal)?;
        operator.record_text_output(&line, &text_output, status);
        let json_output = interrupt(operator.command(&line, &["-o", "json"]), &silent, signal)?;
        operator.record_json_output(&line, &json_output, status);
        operator.expect_code_since(code, begin);
    }
    Ok(())
}

fn interrupt(mut command: Command, listener: &TcpListener, signal: Signal) -> Result<Output> {
    let child = command.spawn()?;
    // The command installs its signal handlers before it connects.
    let _call = listener.accept()?;
    let id = i32::try_from(child.id()).ok().and_then(Pid::from_raw).context("no process id")?;
    kill_process(id, signal)?;
    Ok(child.wait_with_output()?)
}
