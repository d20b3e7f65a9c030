//! `elastickv.v1.Monitoring`

use elastickv_proto::v1;
use elastickv_proto::v1::monitoring_server::Monitoring;
use tonic::{Request, Response};

use super::RpcResult;
use crate::node::Node;

impl Monitoring for Node {
    async fn get_activity(&self, _: Request<v1::GetActivityRequest>) -> RpcResult<v1::NodeActivity> {
        Ok(Response::new(self.metrics.activity.read()))
    }
}
