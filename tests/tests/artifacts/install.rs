//! The installation: programs, man pages, shell completions, and a systemd unit that starts a node.

use std::collections::BTreeMap;
use std::fs;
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
#[ignore = "second tier: needs man and systemd"]
async fn an_installation_works_with_man_and_systemd() -> Result<()> {
    debian::require("man", "man-db")?;
    debian::require("systemd-analyze", "systemd")?;
    let scratch = Scratch::new("install")?;
    let prefix = scratch.path().join("usr");
    let installer = workspace::root().join("install.sh");
    let mut install = Command::new(&installer);
    install.args(["--prefix", &prefix.to_string_lossy(), "--binaries"]).arg(binaries(scratch.path())?);
    run(&mut install)?;
    run(&mut install).context("second installation")?;
    for program in ["elastickv", "elastickv-admin"] {
        run(Command::new(prefix.join("bin").join(program)).arg("--version"))?;
    }
    for (name, section) in [("elastickv-encryption", "7"), ("elastickv-admin-demo-walk", "1")] {
        let mut man = Command::new("man");
        man.args(["--where", "-M"]).arg(prefix.join("share/man")).args([section, name]);
        let found = run(&mut man)?;
        ensure!(found.contains(name), "{found}");
    }
    for file in [
        "share/bash-completion/completions/elastickv-admin",
        "share/zsh/site-functions/_elastickv-admin",
        "share/fish/vendor_completions.d/elastickv-admin.fish",
        "share/elastickv/runbooks/rolling-upgrade.sh",
        "share/elastickv/monitoring/alerts.yaml",
        "lib/sysusers.d/elastickv.conf",
    ] {
        ensure!(prefix.join(file).is_file(), "{file} is missing");
    }
    check_unit(&prefix)?;
    check_drop_in(&prefix)?;
    check_start(&prefix, scratch.path()).await?;
    let destdir = scratch.path().join("package");
    run(install.env("DESTDIR", &destdir))?;
    ensure!(destdir.join(prefix.strip_prefix("/")?).join("bin/elastickv").is_file(), "DESTDIR was ignored");
    Ok(())
}

/// The warnings of systemd about the unit and its drop-ins. Other units of this machine are ignored.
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

/// Check the drop-in that the operator guide describes for a KEK change.
fn check_drop_in(prefix: &Path) -> Result<()> {
    let guide = fs::read_to_string(workspace::root().join("docs/operator-guide/install.md"))?;
    let (_, text) = guide.split_once("drop-in adds ").context("the guide describes no drop-in")?;
    let text = text.split("\n\n").next().unwrap_or(text);
    let lines: Vec<&str> = text.split('`').skip(1).step_by(2).collect();
    ensure!(lines.len() == 2 && lines.iter().all(|line| line.contains('=')), "{lines:?}");
    let dir = unit_path(prefix).with_added_extension("d");
    fs::create_dir(&dir)?;
    let file = dir.join("wrapping-keys.conf");
    fs::write(&file, format!("[Service]\n{}\n", lines.join("\n")))?;
    let warnings = systemd_warnings(&unit_path(prefix))?;
    ensure!(warnings.is_empty(), "{warnings:?}");
    // Control: an unknown setting must cause a warning.
    fs::write(&file, "[Service]\nLoadCredentials=kek-previous:/etc/elastickv/kek\n")?;
    ensure!(systemd_warnings(&unit_path(prefix))?.len() == 1, "the drop-in was not checked");
    Ok(fs::remove_dir_all(dir)?)
}

fn settings<'a>(unit: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    unit.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the command of the unit, with its environment, its settings file and its credential. The unit's user and
/// sandbox settings are omitted, because they need a running systemd.
fn node_from_unit(prefix: &Path, scratch: &Path, socket: &Path) -> Result<ProcessConfig> {
    let unit = fs::read_to_string(unit_path(prefix))?;
    let (state, credentials) = (scratch.join("state"), scratch.join("credentials"));
    let directories = settings(&unit, "StateDirectory").map(|name| state.join(name));
    directories.chain([credentials.clone()]).try_for_each(fs::create_dir_all)?;
    for credential in settings(&unit, "LoadCredential") {
        let (name, _) = credential.split_once(':').context(credential.to_owned())?;
        let admin = prefix.join("bin/elastickv-admin");
        run(Command::new(admin).args(["kms", "generate"]).arg(credentials.join(name)))?;
    }
    let file = fs::read_to_string(prefix.join("share/elastickv/elastickv.env"))?;
    let from_file = file.lines().filter(|line| !line.starts_with('#'));
    let from_unit = settings(&unit, "Environment").flat_map(|line| line.split(' '));
    let expanded = |value: &str| {
        value.replace("%S", &state.to_string_lossy()).replace("%d", &credentials.to_string_lossy())
    };
    let mut environment: BTreeMap<String, String> = from_unit
        .chain(from_file)
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.to_owned(), expanded(value)))
        .collect();
    ensure!(environment.values().all(|value| !value.contains('%')), "{environment:?}");
    // Add the settings that an operator adds before the first start. Use free ports for this test.
    for (name, value) in [("LISTEN", ports::free()?), ("HTTP_LISTEN", ports::free()?)] {
        let before = environment.insert(format!("ELASTICKV_{name}"), value.to_string());
        ensure!(before.is_some(), "ELASTICKV_{name} is missing in the settings file");
    }
    let options = environment.insert("ELASTICKV_OPTIONS".to_owned(), "--bootstrap".to_owned());
    ensure!(options.as_deref() == Some(""), "{options:?}");
    environment.insert("ELASTICKV_STORAGE_RESERVE".to_owned(), "16MiB".to_owned());
    let line = settings(&unit, "ExecStart").next().context("no ExecStart")?;
    let mut line = line.split(' ').flat_map(|word| match word.strip_prefix('$') {
        Some(name) => environment.get(name).map_or(Vec::new(), |value| value.split(' ').collect()),
        None => vec![word],
    });
    let binary = line.next().context("no program in ExecStart")?.into();
    let arguments = line.map(Into::into).collect();
    let mut environment: Vec<(String, std::ffi::OsString)> =
        environment.iter().map(|(name, value)| (name.clone(), value.into())).collect();
    environment.push(("NOTIFY_SOCKET".to_owned(), socket.into()));
    Ok(ProcessConfig {
        name: "prod".to_owned(),
        binary,
        arguments,
        environment,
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
#[ignore = "second tier: needs man and systemd"]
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
