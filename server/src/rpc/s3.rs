//! `S3`: the buckets of the S3 protocol, for operators.

use elastickv_proto::v1;
use elastickv_proto::v1::s3_server::S3;
use elastickv_s3::{BucketMeasurement, BucketOverview};
use tonic::{Request, Response};

use super::RpcResult;
use super::data::refusal;
use crate::listener::Caller;
use crate::protocols::DataService;

impl S3 for DataService {
    async fn list_buckets(
        &self,
        request: Request<v1::ListBucketsRequest>,
    ) -> RpcResult<v1::ListBucketsResponse> {
        let (caller, request) = Caller::with_message(request);
        let buckets = self.s3.list(caller.actor.permissions(), request.prefix, request.after).await;
        let buckets = buckets.map_err(refusal(&caller))?;
        Ok(Response::new(v1::ListBucketsResponse {
            buckets: buckets.into_iter().map(bucket).collect(),
            allows_public_data: self.s3.allows_public_data(),
        }))
    }
}

fn bucket(overview: BucketOverview) -> v1::S3Bucket {
    let BucketOverview { id, name, created_ms, versioning, access, has_lifecycle, has_object_lock, measured } =
        overview;
    let pending_events = measured
        .iter()
        .flat_map(BucketMeasurement::events_by_queue)
        .map(|(queue, count)| v1::PendingEvents { queue, count })
        .collect();
    let usage = measured.map(|BucketMeasurement { usage, .. }| v1::BucketUsage {
        objects: usage.objects.cast_unsigned(),
        versions: usage.versions.cast_unsigned(),
        bytes: usage.bytes.cast_unsigned(),
        uploads: usage.uploads.cast_unsigned(),
        upload_bytes: usage.upload_bytes.cast_unsigned(),
    });
    v1::S3Bucket {
        name,
        id,
        created_ms,
        versioning: versioning.to_owned(),
        access: access.to_owned(),
        has_lifecycle,
        usage,
        has_object_lock,
        pending_events,
    }
}
