//! The installation: programs, man pages, shell completions, and a systemd unit that starts a node.

use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{debian, ports, workspace};

fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?} ended with {}\n{}", output.status, output_text(&output));
    Ok(output_text(&output))
}

fn binaries(scratch: &Path) -> Result<std::path::PathBuf> {
    let dir = scratch.join("built");
    fs::create_dir(&dir)?;
    fs::copy(workspace::plain_server()?, dir.join("elastickv"))?;
    fs::copy(workspace::plain_admin()?, dir.join("elastickv-admin"))?;
    Ok(dir)
}

#[tokio::test]
#[ignore = "release: calls cargo"]
async fn an_installation_works_with_man_and_systemd() -> Result<()> {
    debian::require("man", "man-db")?;
    debian::require("systemd-analyze", "systemd")?;
    let scratch = Scratch::new("install")?;
    let prefix = scratch.path().join("usr");
    let installer = workspace::root().join("install.sh");
    let mut install = Command::new(&installer);
    install.args(["--prefix", &prefix.to_string_lossy(), "--binaries"]).arg(binaries(scratch.path())?);
    install.arg("--sysconfdir").arg(scratch.path().join("etc"));
    run(&mut install)?;
    run(&mut install).context("second installation")?;
    for program in ["elastickv", "elastickv-admin"] {
        run(Command::new(prefix.join("bin").join(program)).arg("--version"))?;
    }
    for (name, section) in [("elastickv-encryption", "7"), ("elastickv-admin-demo", "1")] {
        let mut man = Command::new("man");
        man.args(["--where", "-M"]).arg(prefix.join("share/man")).args([section, name]);
        let found = run(&mut man)?;
        ensure!(found.contains(name), "{found}");
    }
    for file in [
        "share/bash-completion/completions/elastickv-admin",
        "share/zsh/site-functions/_elastickv-admin",
        "share/fish/vendor_completions.d/elastickv-admin.fish",
        "share/bash-completion/completions/elastickv",
        "share/elastickv/runbooks/on-node",
        "share/elastickv/runbooks/rolling-upgrade.sh",
        "share/elastickv/monitoring/alerts.yaml",
        "share/doc/elastickv/proto/proto/elastickv/v1/txn.proto",
        "lib/sysusers.d/elastickv.conf",
    ] {
        ensure!(prefix.join(file).is_file(), "{file} is missing");
    }
    check_unit(&prefix)?;
    check_start(&prefix, scratch.path()).await?;
    let destdir = scratch.path().join("package");
    run(install.env("DESTDIR", &destdir))?;
    ensure!(destdir.join(prefix.strip_prefix("/")?).join("bin/elastickv").is_file(), "DESTDIR was ignored");

    for length in [4096, 0] {
        File::options().write(true).open(scratch.path().join("built/elastickv-admin"))?.set_len(length)?;
        ensure!(run(install.env_remove("DESTDIR")).is_err(), "a program of {length} bytes was installed");
        run(Command::new(prefix.join("bin/elastickv-admin")).arg("--version"))?;
    }
    Ok(())
}

/// The warnings of systemd about the unit. Other units of this machine are ignored.
fn systemd_warnings(unit: &Path) -> Result<Vec<String>> {
    let verified = Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(unit).output()?;
    Ok(output_text(&verified).lines().filter(|line| line.contains("elastickv")).map(str::to_owned).collect())
}

fn unit_path(prefix: &Path) -> std::path::PathBuf {
    prefix.join("lib/systemd/system/elastickv.service")
}

fn check_unit(prefix: &Path) -> Result<()> {
    let unit = unit_path(prefix);
    let text = fs::read_to_string(&unit)?;
    let starts = format!("ExecStart={}/bin/elastickv ", prefix.display());
    ensure!(text.contains(&starts) && !text.contains("dir@"), "{text}");
    let warnings = systemd_warnings(&unit)?;
    ensure!(warnings.is_empty(), "{warnings:?}");
    Ok(())
}

fn settings<'a>(unit: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    unit.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the command of the unit, after copying the files of `cluster init` to their place. The unit's user and
/// sandbox settings are omitted, because they need a running systemd.
fn node_from_unit(prefix: &Path, scratch: &Path, socket: &Path) -> Result<ProcessConfig> {
    let node = format!("n1={}", ports::free()?);
    let mut init = Command::new(prefix.join("bin/elastickv-admin"));
    init.args([
        "cluster",
        "init",
        "prod",
        &node,
        "--generate-kek",
        "--kek-in=bundle",
        "--redis-port=0",
        "--dynamodb-port=0",
    ]);
    run(init
        .args(["--sqs-port=0", "--s3-port=0", "--http-port=0"])
        .current_dir(scratch)
        .env("XDG_CONFIG_HOME", scratch))?;
    fs::create_dir(scratch.join("etc"))?;
    fs::rename(scratch.join("prod/nodes/n1"), scratch.join("etc/elastickv"))?;
    let unit = fs::read_to_string(unit_path(prefix))?;
    let line = settings(&unit, "ExecStart").next().context("no ExecStart")?;
    let mut line = line.split(' ').filter(|word| !word.starts_with('$'));
    Ok(ProcessConfig {
        name: "prod".to_owned(),
        binary: line.next().context("no program in ExecStart")?.into(),
        arguments: line.map(Into::into).collect(),
        environment: vec![
            ("NOTIFY_SOCKET".to_owned(), socket.into()),
            ("ELASTICKV_STORAGE_RESERVE".to_owned(), "16MiB".into()),
        ],
        log: scratch.join("unit.log"),
    })
}

/// Start a node as the unit does, and check that it notifies systemd of its start, its status and its
/// shutdown.
async fn check_start(prefix: &Path, scratch: &Path) -> Result<()> {
    let socket = scratch.join("notify");
    let supervisor = UnixDatagram::bind(&socket)?;
    supervisor.set_read_timeout(Some(TIMEOUT))?;
    let process = Process::new(node_from_unit(prefix, scratch, &socket)?);
    process.start()?;
    let notifications = tokio::task::spawn_blocking(move || {
        receive_until(&supervisor, "STATUS=serving").map(|all| (all, supervisor))
    });
    let (notifications, supervisor) = notifications.await?.with_context(|| process.log_tail())?;
    let log = process.log();
    ensure!(notifications.first().is_some_and(|first| first == "READY=1"), "{notifications:?}\n{log}");
    ensure!(log.contains("keys are kept out of core dumps"), "the node has no keys: {log}");
    ensure!(process.terminate(Duration::from_secs(30)).await?.success(), "{}", process.log_tail());
    tokio::task::spawn_blocking(move || receive_until(&supervisor, "STOPPING=1")).await?.map(drop)
}

#[test]
#[ignore = "release: needs man and systemd"]
fn man_pages_are_shown_without_warnings() -> Result<()> {
    debian::require("man", "man-db")?;
    debian::require("groff", "groff-base")?;
    let pages = fs::read_dir(workspace::root().join("man"))?.map(|entry| Ok(entry?.path()));
    let pages: Vec<_> = pages.collect::<Result<_>>()?;
    ensure!(pages.len() > 60, "{} pages", pages.len());
    let output =
        Command::new("man").args(["--warnings", "-l"]).args(&pages).env("MANWIDTH", "100").output()?;
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success() && errors.is_empty(), "{errors}");
    ensure!(output.stdout.len() > pages.len() * 200, "the pages are empty");
    Ok(())
}

/// Receive notifications until `last` arrives.
fn receive_until(supervisor: &UnixDatagram, last: &str) -> Result<Vec<String>> {
    let (mut all, mut datagram) = (Vec::new(), [0; 1024]);
    loop {
        let len = supervisor.recv(&mut datagram).with_context(|| format!("no {last}, only {all:?}"))?;
        all.push(String::from_utf8_lossy(&datagram[..len]).trim_end().to_owned());
        if all.last().is_some_and(|datagram| datagram == last) {
            return Ok(all);
        }
    }
}
