//! The protocols of a node, as operators use them.

use std::sync::Arc;

use elastickv_dynamodb::DynamodbService;
use elastickv_redis::RedisService;
use elastickv_s3::S3Service;
use elastickv_sqs::SqsService;

use crate::node::Node;

#[derive(Clone, Debug)]
pub struct DataService {
    pub node: Arc<Node>,
    pub redis: Arc<RedisService>,
    pub dynamodb: Arc<DynamodbService>,
    pub sqs: Arc<SqsService>,
    pub s3: Arc<S3Service>,
}
