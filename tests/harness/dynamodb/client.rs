//! A client of one server. It keeps its connection open and never retries a request.

use std::fmt;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::{Value as Json, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::time::{Duration, Instant};
use tokio_rustls::TlsConnector;

use super::{Credentials, Response};
use crate::endpoint::{Endpoint, Stream};
use crate::wait::{self, TIMEOUT};

/// Servers close idle connections, Node.js after five seconds. A request must not race with that.
const MAX_IDLE_TIME: Duration = Duration::from_secs(2);

type Connection = BufReader<Box<dyn Stream>>;

pub struct DynamoClient {
    endpoint: Endpoint,
    credentials: Credentials,
    tls: Option<Arc<ClientConfig>>,
    /// The connection and the time of its last use. After a failed or cancelled request, the client connects again.
    idle: Option<(Connection, Instant)>,
}

impl DynamoClient {
    /// The client connects when it sends its first request.
    pub fn new(endpoint: impl Into<Endpoint>) -> Self {
        Self { endpoint: endpoint.into(), credentials: Credentials::default(), tls: None, idle: None }
    }

    pub fn with_credentials(self, credentials: Credentials) -> Self {
        Self { credentials, ..self }
    }

    pub fn with_tls(self, config: Arc<ClientConfig>) -> Self {
        Self { tls: Some(config), ..self }
    }

    /// Run an operation and return the body of the response. An error response is an error.
    pub async fn run(&mut self, operation: &str, body: Json) -> Result<Json> {
        let response = self.call(operation, &body).await;
        response.and_then(Response::success).with_context(|| format!("{operation} failed"))
    }

    /// Run an operation. An error response is returned like any other response.
    pub async fn call(&mut self, operation: &str, body: &Json) -> Result<Response> {
        self.call_raw(operation, &serde_json::to_vec(body)?).await
    }

    /// Like [`Self::call`], with a body that need not be JSON.
    pub async fn call_raw(&mut self, operation: &str, body: &[u8]) -> Result<Response> {
        let host = self.endpoint.address.to_string();
        let now = Timestamp::now() + self.credentials.clock_offset;
        self.send(&self.credentials.signed_request(&host, operation, body, now)).await
    }

    /// Send a complete HTTP request, such as a modified [`Credentials::signed_request`].
    pub async fn send(&mut self, request: &[u8]) -> Result<Response> {
        tokio::time::timeout(TIMEOUT, self.exchange(request)).await.context("the server does not answer")?
    }

    /// Run `CreateTable` and wait until the table is active.
    pub async fn create_table(&mut self, definition: Json) -> Result<()> {
        let name = definition.get("TableName").and_then(Json::as_str).context("no TableName")?.to_owned();
        self.run("CreateTable", definition).await?;
        self.wait_until_active(&name).await
    }

    /// Wait until a table and all its global indexes are active.
    pub async fn wait_until_active(&mut self, table: &str) -> Result<()> {
        let client = tokio::sync::Mutex::new(self);
        wait::until("the table and its indexes to be active", TIMEOUT, || async {
            let body = client.lock().await.run("DescribeTable", json!({"TableName": table})).await?;
            let indexes = body.pointer("/Table/GlobalSecondaryIndexes").and_then(Json::as_array);
            let of_indexes = indexes.into_iter().flatten().map(|index| index.get("IndexStatus"));
            let mut statuses = of_indexes.chain([body.pointer("/Table/TableStatus")]);
            ensure!(statuses.all(|status| status.is_some_and(|status| status == "ACTIVE")), "{body}");
            Ok(())
        })
        .await
    }

    /// The items of all pages of a `Query` or `Scan`.
    pub async fn all_items(&mut self, operation: &str, mut request: Json) -> Result<Vec<Json>> {
        let mut items = Vec::new();
        loop {
            let page = self.run(operation, request.clone()).await?;
            items.extend_from_slice(page.get("Items").and_then(Json::as_array).context("no Items")?);
            let Some(last) = page.get("LastEvaluatedKey") else { return Ok(items) };
            let members = request.as_object_mut().context("the request is not an object")?;
            members.insert("ExclusiveStartKey".to_owned(), last.clone());
        }
    }

    async fn exchange(&mut self, request: &[u8]) -> Result<Response> {
        let mut connection = match self.idle.take() {
            Some((connection, last_use)) if last_use.elapsed() < MAX_IDLE_TIME => connection,
            _ => self.connect().await?,
        };
        // A server may reject a request and close the connection before it has read the whole body.
        let sent = async { connection.write_all(request).await.and(connection.flush().await) }.await;
        let response = Response::read(&mut connection).await?;
        if sent.is_ok() && response.headers.get("connection").is_none_or(|value| value != "close") {
            self.idle = Some((connection, Instant::now()));
        }
        Ok(response)
    }

    async fn connect(&self) -> Result<Connection> {
        let stream = self.endpoint.connect().await?;
        let Some(config) = self.tls.clone() else { return Ok(BufReader::new(stream)) };
        let name = ServerName::IpAddress(self.endpoint.address.ip().into());
        Ok(BufReader::new(Box::new(TlsConnector::from(config).connect(name, stream).await?)))
    }
}

impl fmt::Debug for DynamoClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DynamoClient({})", self.endpoint.address)
    }
}

/// A `CreateTable` request. The only key of the table is the string `pk`.
pub fn simple_table(name: &str) -> Json {
    json!({
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "pk", "AttributeType": "S"}],
    })
}
