//! The global options, and the options that several command groups share.

pub mod change;
mod context_name;
pub mod credentials;
mod kek;
mod point_in_time;
pub mod sizes;
pub mod watch;

use std::time::Duration;

use clap::{Args, ValueEnum, ValueHint};
use elastickv_types::PeerAddress;

use crate::output::Query;

pub use change::{ChangeArgs, ConsentArgs, ExpectArgs, SafetyOptions};
pub use context_name::{ContextChoice, ContextName, NO_CONTEXT};
pub use credentials::CredentialArgs;
pub use kek::KekArgs;
pub use point_in_time::PointInTime;
pub use watch::WatchArgs;

pub const PROGRAM: &str = "elastickv-admin";
pub const DEFAULT_ENDPOINT: &str = "127.0.0.1:50051";
pub const ENDPOINT_VARIABLE: &str = "ELASTICKV_ENDPOINT";
pub const CONTEXT_VARIABLE: &str = "ELASTICKV_CONTEXT";

/// The options of all commands.
#[derive(Args, Debug, Clone)]
pub struct GlobalArgs {
    /// Name of a context (saved connection settings), or `none` for no context. Default: ELASTICKV_CONTEXT if it is
    /// set, otherwise the context that you chose with `context use`
    #[arg(long, global = true, value_name = "NAME", help_heading = "Connection")]
    pub context: Option<ContextChoice>,

    /// Address of any member; repeat the option, or separate addresses with commas. Defaults, in order of priority:
    /// ELASTICKV_ENDPOINT, the context, 127.0.0.1:50051
    #[arg(long, global = true, value_name = "HOST:PORT", value_delimiter = ',', value_parser = endpoint)]
    #[arg(value_hint = ValueHint::Hostname, help_heading = "Connection")]
    pub endpoint: Vec<PeerAddress>,

    #[command(flatten)]
    pub credential_args: CredentialArgs,

    /// Time limit of a single call (default: 2s for status queries, 5s for reads, 10s for writes)
    #[arg(long, global = true, value_name = "TIME", value_parser = duration, help_heading = "Connection")]
    pub timeout: Option<Duration>,

    /// Time limit of the whole command, including retries (default: 10s, or 5m for long operations)
    #[arg(long, global = true, value_name = "TIME", value_parser = duration, help_heading = "Connection")]
    pub deadline: Option<Duration>,

    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = OutputFormat::Table, help_heading = "Output")]
    pub output: OutputFormat,

    /// Print only the values at this path of the JSON document, such as /data/leader or /data/members/*/{name,part}
    #[arg(long, global = true, value_name = "PATH", conflicts_with = "output", help_heading = "Output")]
    pub query: Option<Query>,

    /// When to use colors. `auto` uses colors on a terminal, unless NO_COLOR is set or TERM is dumb
    #[arg(long, global = true, value_enum, default_value_t = Colour::Auto, help_heading = "Output")]
    pub color: Colour,

    /// How to show the progress of long commands on standard error
    #[arg(long, global = true, value_enum, default_value_t = ProgressStyle::Auto, help_heading = "Output")]
    pub progress: ProgressStyle,

    /// Exit with 4 if there are warnings
    #[arg(long, global = true, value_name = "WHAT", help_heading = "Output")]
    pub fail_on: Option<FailOn>,

    /// Print only ASCII characters
    #[arg(long, global = true, help_heading = "Output")]
    pub ascii: bool,
}

impl GlobalArgs {
    /// Returns the program name and the connection options that the user typed. Error hints use this text to suggest a
    /// command.
    pub fn pasteable(&self) -> String {
        let context = self.context.as_ref().map_or_default(|name| format!(" --context {name}"));
        let endpoints: Vec<&str> = self.endpoint.iter().map(PeerAddress::as_str).collect();
        let endpoints =
            if endpoints.is_empty() { String::new() } else { format!(" --endpoint {}", endpoints.join(",")) };
        format!("{PROGRAM}{context}{endpoints}{}", self.credential_args.pasteable())
    }
}

/// The value of `--fail-on`.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailOn {
    Warn,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutputFormat {
    Table,
    Wide,
    Short,
    Json,
    Yaml,
    // Long results print one JSON line for each item. The last line is always the result document.
    Ndjson,
}

impl OutputFormat {
    /// True for machine-readable formats. Errors are then printed in the same format as results.
    pub fn is_for_machines(self) -> bool {
        matches!(self, OutputFormat::Json | OutputFormat::Yaml | OutputFormat::Ndjson)
    }
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Colour {
    Auto,
    Always,
    Never,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProgressStyle {
    // A terminal gets an animated line. Other outputs get plain lines.
    Auto,
    Plain,
    Json,
    Off,
}

/// Parses an address. A leading `http://` is ignored.
pub fn endpoint(text: &str) -> Result<PeerAddress, String> {
    let bare = text.trim().trim_start_matches("http://").trim_end_matches('/');
    bare.parse()
        .map_err(|_| format!("{text:?} is not an address of the form HOST:PORT, such as {DEFAULT_ENDPOINT}"))
}

/// The minutes after midnight at which a daily window begins and ends. Both are zero for `off`.
pub fn window(text: &str) -> Result<[u32; 2], &'static str> {
    if text == "off" {
        return Ok([0, 0]);
    }
    let minutes = |time: &str| {
        let (hour, minute) = time.split_once(':')?;
        let below = |part: &str, limit: u32| part.parse::<u32>().ok().filter(|number| *number < limit);
        Some(below(hour, 24)? * 60 + below(minute, 60)?)
    };
    let times = text.split_once('-').and_then(|(start, end)| Some([minutes(start)?, minutes(end)?]));
    times
        .filter(|[start, end]| start != end)
        .ok_or("expected two different times of day, such as 23:00-05:30, or off")
}

pub fn duration(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(time) if !time.is_zero() => Ok(time),
        _ => Err(format!("{text:?} is not a duration, such as 500ms, 30s or 5m")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations() {
        assert_eq!(duration("1500ms"), Ok(Duration::from_millis(1500)));
        for bad in ["", "0s", "5", "soon", "-1s"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }
}
