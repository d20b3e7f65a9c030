//! `Sqs`: the queues of the SQS protocol, for operators.

use bytes::Bytes;
use elastickv_access::{Action, CallEffect, ResourceKind};
use elastickv_proto::v1;
use elastickv_proto::v1::sqs_server::Sqs;
use elastickv_sqs::{self as sqs, Administration, MoveTask, QueueOverview, StoredMessage};
use elastickv_types::ErrorReason;
use tonic::{Code, Request, Response, Status};

use super::RpcResult;
use crate::error_response::ErrorResponse;
use crate::listener::{Caller, previewed};
use crate::protocols::DataService;

impl DataService {
    fn admin<'a>(&'a self, caller: &'a Caller) -> Administration<'a> {
        Administration {
            service: &self.sqs,
            permissions: caller.actor.permissions(),
            author: self.node.store.author(&caller.actor),
        }
    }

    async fn announce(&self, caller: &Caller, effect: CallEffect, queue: &str) -> Result<(), Status> {
        let hasher = self.node.store.names().hasher().await.map_err(|error| self.node.refusal(error))?;
        Ok(caller.announce(&self.node.store, effect, hasher.subject("queue", queue)).await?)
    }
}

impl Sqs for DataService {
    async fn list_queues(
        &self,
        request: Request<v1::ListQueuesRequest>,
    ) -> RpcResult<v1::ListQueuesResponse> {
        let (caller, request) = Caller::with_message(request);
        let queues =
            self.admin(&caller).list(request.prefix, request.after).await.map_err(refusal(&caller))?;
        Ok(Response::new(v1::ListQueuesResponse { queues: queues.into_iter().map(queue).collect() }))
    }

    async fn peek_messages(
        &self,
        request: Request<v1::PeekMessagesRequest>,
    ) -> RpcResult<v1::PeekMessagesResponse> {
        let (caller, request) = Caller::with_message(request);
        self.note_read(&caller, ResourceKind::Queue, request.queue.as_bytes());
        let found = self
            .admin(&caller)
            .peek(&request.queue, request.limit as usize)
            .await
            .map_err(refusal(&caller))?;
        Ok(Response::new(v1::PeekMessagesResponse { messages: found.into_iter().map(message).collect() }))
    }

    async fn purge_queue(&self, request: Request<v1::QueueRequest>) -> RpcResult<v1::PurgeQueueResponse> {
        let (caller, request) = Caller::with_message(request);
        self.announce(&caller, CallEffect::DestroysData, &request.queue).await?;
        if caller.is_preview {
            self.admin(&caller).check_queue(&request.queue, Action::Drop).await.map_err(refusal(&caller))?;
            return Ok(previewed(&[]));
        }
        self.admin(&caller).purge(&request.queue, false).await.map_err(refusal(&caller))?;
        Ok(Response::new(v1::PurgeQueueResponse {}))
    }

    async fn start_redrive(&self, request: Request<v1::StartRedriveRequest>) -> RpcResult<v1::Redrive> {
        let (caller, request) = Caller::with_message(request);
        self.announce(&caller, CallEffect::Changes, &request.queue).await?;
        let destination = Some(request.destination.as_str()).filter(|name| !name.is_empty());
        let rate = request.messages_per_second.map(i64::from);
        if caller.is_preview {
            self.admin(&caller)
                .check_move(&request.queue, destination, rate)
                .await
                .map_err(refusal(&caller))?;
            return Ok(previewed(&["whether the destination of each message accepts it"]));
        }
        let task = self
            .admin(&caller)
            .start_move(&request.queue, destination, rate)
            .await
            .map_err(refusal(&caller))?;
        Ok(Response::new(redrive(task)))
    }

    async fn list_redrives(&self, request: Request<v1::QueueRequest>) -> RpcResult<v1::Redrives> {
        let (caller, request) = Caller::with_message(request);
        let tasks = self.admin(&caller).moves(&request.queue).await.map_err(refusal(&caller))?;
        Ok(Response::new(v1::Redrives { redrives: tasks.into_iter().map(redrive).collect() }))
    }

    async fn cancel_redrive(
        &self,
        request: Request<v1::CancelRedriveRequest>,
    ) -> RpcResult<v1::CancelRedriveResponse> {
        let (caller, request) = Caller::with_message(request);
        self.announce(&caller, CallEffect::Changes, &request.queue).await?;
        if caller.is_preview {
            self.admin(&caller).check_queue(&request.queue, Action::Write).await.map_err(refusal(&caller))?;
            return Ok(previewed(&[]));
        }
        let task = request.id.first_chunk().copied().unwrap_or_default();
        match self.admin(&caller).cancel_move(&request.queue, task).await {
            Err(error) if error.code != sqs::Code::ResourceNotFoundException => Err(refusal(&caller)(error)),
            _ => Ok(Response::new(v1::CancelRedriveResponse {})),
        }
    }
}

fn refusal(caller: &Caller) -> impl Fn(sqs::Error) -> Status {
    move |sqs::Error { code, message }| {
        Status::from(match code {
            sqs::Code::QueueDoesNotExist | sqs::Code::ResourceNotFoundException => {
                let role = if message.contains("DestinationArn") { "destination" } else { "queue" };
                ErrorResponse::new(
                    Code::NotFound,
                    ErrorReason::UnknownQueue,
                    format!("the {role} does not exist"),
                )
            }
            sqs::Code::AccessDenied => ErrorResponse::not_permitted(&caller.actor, message),
            sqs::Code::InvalidParameterValue => {
                ErrorResponse::precondition(ErrorReason::RedriveRefused, message)
            }
            sqs::Code::ServiceUnavailable | sqs::Code::RequestThrottled => {
                ErrorResponse::new(Code::Unavailable, ErrorReason::NotReady, message)
            }
            _ => ErrorResponse::new(Code::Internal, ErrorReason::Fault, message),
        })
    }
}

fn queue(QueueOverview { id, name, dead_letter_queue, depth }: QueueOverview) -> v1::SqsQueue {
    let depth = depth.map(|depth| v1::QueueDepth {
        visible: depth.visible,
        in_flight: depth.in_flight,
        delayed: depth.delayed,
        oldest_age_ms: depth.oldest_ms,
    });
    v1::SqsQueue { name, id, dead_letter_queue: dead_letter_queue.unwrap_or_default(), depth }
}

fn message(stored: StoredMessage) -> v1::SqsMessage {
    let state = match (stored.hidden_until_ms, stored.is_delayed) {
        (None, _) => "visible",
        (Some(_), true) => "delayed",
        (Some(_), false) => "in flight",
    };
    let (id, message) = (stored.message.id_text(), stored.message);
    let attributes = message.attributes.into_iter();
    v1::SqsMessage {
        id,
        body: message.body,
        attributes: attributes
            .map(|(name, (_, value))| (name, Bytes::copy_from_slice(value.bytes())))
            .collect(),
        group_id: message.group_id.unwrap_or_default(),
        source_queue: message.source_queue.unwrap_or_default(),
        sent_ms: stored.sent_ms,
        receives: stored.receives,
        state: state.to_owned(),
    }
}

fn redrive(task: MoveTask) -> v1::Redrive {
    v1::Redrive {
        id: Bytes::copy_from_slice(&task.id),
        status: task.status.to_string(),
        destination: task.destination.unwrap_or_default(),
        moved: task.moved,
        messages_per_second: task.rate,
        to_move: task.to_move,
        failure: task.failure.unwrap_or_default(),
    }
}
