//! Every RPC that needs the role `read` or `write`.

use anyhow::{Result, bail};
use bytes::Bytes;
use elastickv_proto::v1::Protocol;
use elastickv_proto::{self as pb, v1};
use elastickv_tests::client::NodeClient;
use prost::Message;
use tonic::client::Grpc;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::Team;
use crate::cluster::access::permissions::documented_requirements;
use crate::cluster::common::{get, put};

const KEY: Bytes = Bytes::from_static(b"blue/key");

/// A request message with any type.
macro_rules! request {
    ($type:ty { $($field:ident: $value:expr),* }) => {{
        let mut message = <$type>::default();
        $(message.$field = $value;)*
        prepare(message)
    }};
}
type PreparedCall =
    Box<dyn FnOnce(NodeClient, String) -> futures_util::future::LocalBoxFuture<'static, Result<(), Status>>>;

fn prepare(message: impl Message + 'static) -> PreparedCall {
    Box::new(move |client, path| Box::pin(call(client, path, message)))
}

/// Returns the first response. This also works for streams.
pub(super) async fn call<M: Message + 'static, R: Message + Default + 'static>(
    client: NodeClient,
    path: String,
    message: M,
) -> Result<R, Status> {
    let mut grpc = Grpc::new(client.channel());
    grpc.ready().await?;
    let path = path.parse().map_err(|_| Status::internal("invalid path"))?;
    let responses = grpc.server_streaming(Request::new(message), path, ProstCodec::<M, R>::default()).await?;
    Ok(responses.into_inner().message().await?.unwrap_or_default())
}

fn requests(path: &str, ts: u64) -> Result<Vec<PreparedCall>> {
    // The first range is that of the other team. The second one begins in it, and the third one contains it.
    let ranges = [("blue", "bluf"), ("blue/", "red0"), ("", "")]
        .map(|(start, end)| v1::KeyRange { start: start.into(), end: end.into() });
    let each_range =
        |request: &dyn Fn(v1::KeyRange) -> PreparedCall| ranges.iter().cloned().map(request).collect();
    let change =
        |key| v1::Mutation { key, change: Some(v1::mutation::Change::Put("x".into())), ..Default::default() };
    let own = || vec![change("red/key".into())];
    let exists = v1::Condition { key: KEY, expected: Some(v1::condition::Expected::Exists(v1::Exists {})) };
    Ok(match path {
        "/RawKV/RawGet" => vec![request!(pb::RawGetRequest { key: KEY })],
        "/RawKV/RawLatestCommitTS" => vec![request!(pb::RawLatestCommitTsRequest { key: KEY })],
        "/RawKV/RawPut" => vec![request!(pb::RawPutRequest { key: KEY })],
        "/RawKV/RawDelete" => vec![request!(pb::RawDeleteRequest { key: KEY })],
        "/RawKV/RawScanAt" => each_range(&|it| {
            request!(pb::RawScanAtRequest { start_key: it.start, end_key: it.end, limit: 9 })
        }),
        "/TransactionalKV/Get" => vec![request!(pb::GetRequest { key: KEY })],
        "/TransactionalKV/Put" => vec![request!(pb::PutRequest { key: KEY })],
        "/TransactionalKV/Delete" => vec![request!(pb::DeleteRequest { key: KEY })],
        "/TransactionalKV/Scan" => {
            each_range(&|it| request!(pb::ScanRequest { start_key: it.start, end_key: it.end, limit: 9 }))
        }
        "/TransactionalKV/PreWrite" => {
            let mutations = vec![pb::Kv { key: KEY, ..Default::default() }];
            vec![request!(pb::PreWriteRequest { start_ts: ts, mutations: mutations })]
        }
        "/TransactionalKV/Commit" => vec![request!(pb::CommitRequest { start_ts: ts, keys: vec![KEY] })],
        "/TransactionalKV/Rollback" => vec![request!(pb::RollbackRequest { start_ts: ts })],
        "/Distribution/WatchCatalog" => vec![request!(pb::CatalogWatchRequest { protocol_version: 1 })],
        "/elastickv.v1.Backup/DigestValues" => vec![request!(v1::DigestValuesRequest { timestamp: 1 })],
        "/elastickv.v1.Cluster/Digest" => vec![request!(v1::DigestRequest { at_index: 0 })],
        "/elastickv.v1.Txn/Read" => vec![request!(v1::ReadRequest { keys: vec!["red/key".into(), KEY] })],
        "/elastickv.v1.Txn/History" => vec![request!(v1::HistoryRequest { key: KEY })],
        "/elastickv.v1.Txn/Scan" => each_range(&|it| request!(v1::ScanRequest { range: Some(it) })),
        "/elastickv.v1.Txn/Watch" => each_range(&|it| request!(v1::WatchRequest { range: Some(it) })),
        "/elastickv.v1.Txn/DeleteRange" => {
            each_range(&|it| request!(v1::DeleteRangeRequest { range: Some(it) }))
        }
        "/elastickv.v1.Txn/Commit" => vec![
            request!(v1::CommitRequest { mutations: [own(), vec![change(KEY)]].concat() }),
            request!(v1::CommitRequest { mutations: own(), conditions: vec![exists] }),
            request!(v1::CommitRequest { mutations: own(), start_ts: ts, read_keys: vec![KEY] }),
            request!(v1::CommitRequest { mutations: own(), start_ts: ts, read_ranges: ranges.to_vec() }),
        ],
        "/elastickv.v1.Sqs/PeekMessages" => vec![request!(v1::PeekMessagesRequest { queue: "blue".into() })],
        "/elastickv.v1.Sqs/StartRedrive" => vec![request!(v1::StartRedriveRequest { queue: "blue".into() })],
        "/elastickv.v1.Sqs/PurgeQueue" | "/elastickv.v1.Sqs/ListRedrives" => {
            vec![request!(v1::QueueRequest { queue: "blue".into() })]
        }
        "/elastickv.v1.Sqs/CancelRedrive" => {
            vec![request!(v1::CancelRedriveRequest { queue: "blue".into() })]
        }
        "/elastickv.v1.Data/ListEntries" => [Protocol::Dynamodb, Protocol::S3]
            .map(|it| request!(v1::ListEntriesRequest { protocol: it.into(), container: "blue".into() }))
            .into(),
        "/elastickv.v1.Data/GetEntry" => {
            let entries = [
                (Protocol::Redis, "0", "blue:string"),
                (Protocol::Dynamodb, "blue", r#"{"pk":{"S":"a"}}"#),
                (Protocol::S3, "blue", "a"),
            ];
            let get = |(it, container, name): (Protocol, &str, &'static str)| {
                request!(v1::GetEntryRequest {
                    protocol: it.into(),
                    container: container.into(),
                    name: name.into()
                })
            };
            entries.map(get).into()
        }
        // The first RPC returns only a timestamp. The listings are checked separately.
        "/elastickv.v1.Txn/Begin"
        | "/elastickv.v1.Data/GetHotKeys"
        | "/elastickv.v1.Dynamodb/ListTables"
        | "/elastickv.v1.Sqs/ListQueues"
        | "/elastickv.v1.S3/ListBuckets" => Vec::new(),
        _ => bail!("add a request for {path}"),
    })
}

/// Returns what the attacker could do.
pub async fn attack(red: &Team<'_>, blue: &Team<'_>) -> Result<Vec<String>> {
    let nodes = red.cluster.nodes();
    let (owner, attacker) = (blue.grpc(&nodes[0])?, red.grpc(&nodes[nodes.len() - 1])?);
    put(&owner, "blue/key", "secret").await?;
    put(&attacker, "red/key", "own").await?;
    // Many such ids would make the group refuse the ids of all other clients.
    let in_an_hour = u64::try_from(jiff::Timestamp::now().as_millisecond())? + 3_600_000;
    let id = uuid::Builder::from_unix_timestamp_millis(in_an_hour, &[0; 10]).into_uuid();
    let written = attacker.put("red/key".into(), Bytes::new(), id.as_bytes().to_vec().into()).await;
    let is_accepted_from_the_future = !written.is_err_and(|error| error.is("RequestAhead"));
    let (mut breaches, mut count) = (Vec::new(), 0);
    for (path, _) in
        documented_requirements()?.iter().filter(|(_, role)| ["read", "write"].contains(&&role[..]))
    {
        for request in requests(path, attacker.begin().await?)? {
            let result = request(attacker.clone(), path.clone()).await;
            let is_refused = result.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied);
            breaches.extend((!is_refused).then(|| format!("{path}: {result:?}")));
            count += 1;
        }
    }
    let (path, request) = ("/elastickv.v1.Sqs/ListQueues".to_owned(), v1::ListQueuesRequest::default());
    let queues = call::<_, v1::ListQueuesResponse>(attacker.clone(), path, request).await?.queues;
    breaches.extend(queues.into_iter().map(|queue| queue.name).filter(|name| name.contains(blue.name)));
    let (path, request) = ("/elastickv.v1.S3/ListBuckets".to_owned(), v1::ListBucketsRequest::default());
    let buckets = call::<_, v1::ListBucketsResponse>(attacker.clone(), path, request).await?.buckets;
    breaches.extend(buckets.into_iter().map(|bucket| bucket.name).filter(|name| name.contains(blue.name)));
    let request = v1::ListEntriesRequest {
        protocol: Protocol::Redis.into(),
        container: "0".into(),
        ..Default::default()
    };
    let path = "/elastickv.v1.Data/ListEntries".to_owned();
    let keys = call::<_, v1::ListEntriesResponse>(attacker.clone(), path, request).await?.entries;
    let keys = keys.into_iter().map(|key| String::from_utf8_lossy(&key.name).into_owned());
    breaches.extend(keys.filter(|name| name.starts_with(blue.name)));
    let (path, request) = ("/elastickv.v1.Dynamodb/ListTables".to_owned(), v1::ListTablesRequest::default());
    let tables = call::<_, v1::ListTablesResponse>(attacker, path, request).await?.tables;
    breaches.extend(tables.into_iter().map(|table| table.name).filter(|name| name.contains(blue.name)));
    breaches.extend(is_accepted_from_the_future.then(|| "a request id from the future".to_owned()));
    let value = get(&owner, "blue/key").await?;
    breaches.extend((value != Some("secret".into())).then(|| format!("the value is now {value:?}")));
    println!("gRPC: {count} attacks");
    Ok(breaches)
}
