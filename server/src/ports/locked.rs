//! While the data is locked, the client ports answer each connection with an error of their protocol.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::boot::{LOCKED, Startup};
use crate::config::ClientProtocol;
use crate::listener::Listener;

const MAX_CONNECTIONS: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(2);

type Socket = Option<Arc<TcpListener>>;

fn unavailable(content_type: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-type: {content_type}\r\ncontent-length: {length}\r\n\r\n{body}"
    )
}

pub(crate) async fn refuse_clients(
    startup: &Startup,
    [redis, redis_cluster]: &[Socket; 2],
    [dynamodb, sqs, s3]: &[Socket; 3],
) -> Infallible {
    let mut locked = startup.locked.subscribe();
    drop(locked.wait_for(Option::is_some).await);
    let resp = format!("-LOCKED {LOCKED}\r\n");
    let json = unavailable(
        "application/x-amz-json-1.0",
        &format!(r#"{{"__type":"ServiceUnavailable","message":"{LOCKED}"}}"#),
    );
    let xml = unavailable(
        "application/xml",
        &format!("<Error><Code>ServiceUnavailable</Code><Message>{LOCKED}</Message></Error>"),
    );
    let ports = [
        (redis, ClientProtocol::Redis, &resp),
        (redis_cluster, ClientProtocol::Redis, &resp),
        (dynamodb, ClientProtocol::Dynamodb, &json),
        (sqs, ClientProtocol::Sqs, &json),
        (s3, ClientProtocol::S3, &xml),
    ];
    let refusals = ports.into_iter().filter_map(|(socket, protocol, reply)| {
        let listener =
            super::client_listener(&startup.authorizer, socket.clone()?, protocol, MAX_CONNECTIONS);
        Some(refuse(listener, reply))
    });
    tokio::select! {
    _ = join_all(refusals) => {}
    () = async { drop(locked.wait_for(Option::is_none).await) } => {}
    }
    std::future::pending().await
}

async fn refuse(listener: Listener, reply: &str) {
    let answers = listener.connections().for_each_concurrent(None, |connection| async move {
        let Ok((mut stream, _, _permit)) = connection.map(|connection| connection.into_parts()) else {
            return;
        };
        let exchange = async {
            stream.read_u8().await?;
            stream.write_all(reply.as_bytes()).await?;
            stream.shutdown().await?;
            // Closing a socket with unread bytes would discard the reply.
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        drop(tokio::time::timeout(TIMEOUT, exchange).await);
    });
    answers.await;
}
