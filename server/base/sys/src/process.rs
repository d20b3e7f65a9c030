//! Functions for the current process and its children.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::Mode;
use rustix::process::{Pid, Resource, Signal};

/// Makes the kernel kill this process when its parent ends, for any reason. This stays in effect after
/// `exec`. Fails if `parent` is not the current parent of this process. On other systems than Linux, the process can
/// outlive its parent.
pub fn end_with_parent(parent: u32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    // The parent may have ended before this call. Then the kernel would never send the signal.
    let now = rustix::process::getppid().map(|id| id.as_raw_pid().unsigned_abs());
    if now == Some(parent) {
        return Ok(());
    }
    Err(io::Error::other(format!("process {parent} is not the parent of this process")))
}

/// Runs this program again in this process, with the same arguments and none of its memory. Returns only an error.
pub fn execute_again() -> io::Error {
    // An upgrade may have removed the file.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut arguments = std::env::args_os();
    std::process::Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()))
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .exec()
}

/// Makes new files and directories of this process accessible only to its user, regardless of the inherited
/// umask. This also applies to files that libraries create.
pub fn create_private_files() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Asks a process to end (SIGTERM).
pub fn terminate(id: u32) -> io::Result<()> {
    let id = i32::try_from(id).ok().and_then(Pid::from_raw);
    let id = id.ok_or_else(|| io::Error::other("no process id"))?;
    Ok(rustix::process::kill_process(id, Signal::TERM)?)
}

/// The memory of this process that is in RAM. `None` if the system does not report it.
pub fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest memory limit of the control groups of this process, if it has any.
pub fn memory_limit() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    memory_limit_files(&groups)
        .filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok())
        .min()
}

/// The files with the limits of a control group and of its parents, in version 1 and version 2 of cgroups.
fn memory_limit_files(groups: &str) -> impl Iterator<Item = PathBuf> {
    let own = groups.lines().filter_map(|line| match line.split_once(':')?.1.split_once(":/")? {
        ("", path) => Some(("/sys/fs/cgroup", path, "memory.max")),
        ("memory", path) => Some(("/sys/fs/cgroup/memory", path, "memory.limit_in_bytes")),
        _ => None,
    });
    own.flat_map(|(root, path, file)| {
        Path::new(path).ancestors().map(move |dir| Path::new(root).join(dir).join(file))
    })
}

/// The CPU time that this process has used. `None` if the system does not report it.
pub fn cpu_time() -> Option<Duration> {
    const TICK: Duration = Duration::from_millis(10);
    let status = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the program ends with a parenthesis, and may contain spaces.
    let user_and_system = status.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
    user_and_system.map(|ticks| Some(TICK * ticks.parse().ok()?)).sum()
}

/// The number of open files and sockets, and its limit. `None` if the system does not report them.
pub fn open_files() -> Option<(usize, u64)> {
    let limit = rustix::process::getrlimit(Resource::Nofile).current?;
    Some((std::fs::read_dir("/proc/self/fd").ok()?.count(), limit))
}

pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Disables transparent huge pages. With them, even a partly used allocation occupies 2 MiB. Under heavy load, the
/// resident memory then grows twice as much.
pub fn disable_huge_pages() {
    // On a kernel without transparent huge pages, there is nothing to disable.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
