//! The demo stage that shows that Redis clients and `kv` commands share their data.

use std::time::Duration;

use super::demonstration::DemoRun;
use super::sandbox::{ensure, stage_error, text};
use crate::commands::redis::connection::Server;
use crate::error::CliError;

const KEY: &str = "greeting";
const VALUE: &str = "hello";
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

impl DemoRun<'_> {
    pub async fn redis(&mut self) -> Result<String, CliError> {
        let address = self.node(0)?.redis_address;
        let server = Server {
            address: address.to_string().parse().map_err(|_| stage_error("invalid Redis address"))?,
            dialer: None,
            login: Vec::new(),
            login_hint: "",
            time_limit: REPLY_TIMEOUT,
        };
        let set = async { server.connect().await?.call(&[b"SET", KEY.as_bytes(), VALUE.as_bytes()]).await };
        set.await.map_err(|error| stage_error(error.message()))?;
        let value = text(&self.done(&["kv", "get", KEY]).await?, "/value/text");
        ensure(value == VALUE, || format!("SET wrote {VALUE:?}, but `kv get` read {value:?}"))?;
        Ok(format!("SET {VALUE:?}, read by kv get; try redis-cli -p {}", address.port()))
    }
}
