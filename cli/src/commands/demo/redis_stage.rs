//! The demo stage that shows that every node serves Redis clients.

use std::net::SocketAddr;
use std::time::Duration;

use super::demonstration::DemoRun;
use super::sandbox::{ensure, stage_error};
use crate::commands::redis::connection::{Reply, Server};
use crate::error::CliError;

const KEY: &str = "greeting";
const VALUE: &str = "hello";
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

impl DemoRun<'_> {
    pub async fn redis(&mut self) -> Result<String, CliError> {
        let (first, second) = (self.node(0)?.redis_address, self.node(1)?.redis_address);
        call(first, &[b"SET", KEY.as_bytes(), VALUE.as_bytes()]).await?;
        let value = call(second, &[b"GET", KEY.as_bytes()]).await?;
        ensure(matches!(value, Reply::String(value) if value == VALUE.as_bytes()), || {
            format!("GET has not returned {VALUE:?}")
        })?;
        Ok(format!("SET on n1, GET on n2; try redis-cli -p {} get {KEY}", first.port()))
    }
}

async fn call(address: SocketAddr, words: &[&[u8]]) -> Result<Reply, CliError> {
    let server = Server {
        address: address.to_string().parse().map_err(|_| stage_error("invalid Redis address"))?,
        dialer: None,
        login: Vec::new(),
        login_hint: "",
        time_limit: REPLY_TIMEOUT,
    };
    async { server.connect().await?.call(words).await }.await.map_err(|error| stage_error(error.message()))
}
