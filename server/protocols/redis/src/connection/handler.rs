//! Commands that run on the node of the connection, and the states of a connection in which they are allowed.

use bytes::Bytes;
use elastickv_access::Role;
use elastickv_sys::task;
use futures_util::future::BoxFuture;

use super::Session;
use crate::args::Args;
use crate::context::{Command, DataAccess, DataHandler};
use crate::error::Result;
use crate::reply::Reply;

type PlainHandler = fn(&mut Session, &mut Args<'_>) -> Result<Reply>;
/// Returns the encoded reply.
type AsyncHandler = for<'a> fn(&'a mut Session, Args<'a>) -> BoxFuture<'a, Result<Bytes>>;
/// Answers through the mailbox of the client, so that its answers and published messages stay in order.
type PushHandler = for<'a> fn(&'a mut Session, Args<'a>) -> BoxFuture<'a, Result<()>>;

#[derive(Clone, Copy, Debug)]
enum HandlerFunction {
    Plain(PlainHandler),
    Async(AsyncHandler),
    Push(PushHandler),
}

/// What happens to a command after `MULTI`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InTransaction {
    Queue,
    Run,
    Reject,
}

#[derive(Clone, Copy, Debug)]
pub struct SessionHandler {
    function: HandlerFunction,
    /// `None` if the command needs no authentication.
    roles: Option<&'static [Role]>,
    pub(super) in_transaction: InTransaction,
    pub(super) runs_while_subscribed: bool,
}

impl SessionHandler {
    /// By default, any authenticated client may run the command.
    pub const fn new(handler: PlainHandler) -> Self {
        Self::with_function(HandlerFunction::Plain(handler))
    }

    pub const fn asynchronous(handler: AsyncHandler) -> Self {
        Self::with_function(HandlerFunction::Async(handler))
    }

    pub const fn pushing(handler: PushHandler) -> Self {
        Self::with_function(HandlerFunction::Push(handler)).not_in_transaction().while_subscribed()
    }

    const fn with_function(function: HandlerFunction) -> Self {
        Self {
            function,
            roles: Some(&[]),
            in_transaction: InTransaction::Queue,
            runs_while_subscribed: false,
        }
    }

    pub const fn needs(self, roles: &'static [Role]) -> Self {
        Self { roles: Some(roles), ..self }
    }

    pub const fn for_operators(self) -> Self {
        self.needs(&[Role::Operate])
    }

    pub const fn before_authentication(self) -> Self {
        Self { roles: None, ..self }
    }

    pub const fn never_queued(self) -> Self {
        Self { in_transaction: InTransaction::Run, ..self }
    }

    pub const fn not_in_transaction(self) -> Self {
        Self { in_transaction: InTransaction::Reject, ..self }
    }

    pub const fn while_subscribed(self) -> Self {
        Self { runs_while_subscribed: true, ..self }
    }

    /// Returns the encoded reply.
    pub(super) async fn run(self, session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
        match self.function {
            HandlerFunction::Plain(handler) => task::in_place_if_many(args.len(), || {
                handler(session, &mut args).map(|reply| session.encode(reply))
            }),
            HandlerFunction::Async(handler) => handler(session, args).await,
            HandlerFunction::Push(handler) => handler(session, args).await.map(|()| Bytes::new()),
        }
    }
}

/// A command that the connection executes itself. The leader knows only its description.
#[derive(Clone, Copy, Debug)]
pub struct SessionCommand {
    pub command: Command,
    pub handler: SessionHandler,
}

impl SessionCommand {
    pub const fn new(name: &'static str, arity: i8, handler: SessionHandler, summary: &'static str) -> Self {
        Self { command: Command::local(name, arity, handler.roles, summary), handler }
    }

    /// Adds a handler for transactions and scripts.
    pub const fn with_data_handler(mut self, handler: DataHandler) -> Self {
        self.command.data = Some(handler);
        self
    }

    pub const fn writing(mut self) -> Self {
        self.command.access = DataAccess::Write;
        self
    }

    pub const fn keys(mut self, first: i8, last: i8, step: i8) -> Self {
        self.command = self.command.keys(first, last, step);
        self
    }
}
