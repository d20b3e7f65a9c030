//! Carries gRPC calls between hosts, as packets that take simulated time.
//!
//! Each call behaves like a TCP connection of its own. Its packets stay in order, but different calls overtake each
//! other. A lost packet breaks its call. A cut link holds all packets back until it is repaired.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::{fmt, mem};

use bytes::Bytes;
use elastickv::simulation::{Channel, Gateway};
use futures_util::{FutureExt, stream};
use http::{Request, Response, request, response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::AbortHandle;
use tonic::body::Body;
use tonic::{ConnectError, Status};
use tower::ServiceExt;

use crate::process::now_ms;

/// The delay of a late packet, and the time until the hosts notice a lost one.
const LONG_DELAY_MS: RangeInclusive<u64> = 10..=1500;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Host(pub usize);

impl Host {
    pub const CLIENTS: Self = Self(0);
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::CLIENTS { f.write_str("clients") } else { write!(f, "n{}", self.0) }
    }
}

/// One direction between two hosts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Link {
    pub from: Host,
    pub to: Host,
}

#[derive(Clone, Debug)]
pub struct Quality {
    pub delay_ms: RangeInclusive<u64>,
    pub late_share: f64,
    pub lost_share: f64,
}

impl Quality {
    pub fn reliable(delay_ms: RangeInclusive<u64>) -> Self {
        Self { delay_ms, late_share: 0.0, lost_share: 0.0 }
    }
}

#[derive(Clone, Copy, Default, Debug)]
pub struct PacketCounts {
    pub sent: u64,
    pub late: u64,
    pub lost: u64,
}

#[derive(Clone)]
pub struct Network(Arc<Mutex<NetworkState>>);

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Network")
    }
}

struct NetworkState {
    random: StdRng,
    quality: Quality,
    servers: BTreeMap<Host, (Handle, Gateway)>,
    links: BTreeMap<Link, LinkState>,
    calls: BTreeMap<CallId, Call>,
    last_call: CallId,
    /// By the time of arrival, and then in the order of sending.
    in_flight: BTreeMap<(u64, u64), Packet>,
    counts: PacketCounts,
    trace: DefaultHasher,
}

#[derive(Default)]
struct LinkState {
    /// Faults overlap, so a link can be cut several times.
    cuts: u32,
    added_delay_ms: u64,
    held: Vec<Packet>,
}

type CallId = u64;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Direction {
    Request,
    Response,
}

/// Dropping a call breaks it at both hosts.
struct Call {
    request: Pipe,
    response: Pipe,
    tasks: Vec<AbortHandle>,
}

impl Call {
    fn pipe(&mut self, direction: Direction) -> &mut Pipe {
        match direction {
            Direction::Request => &mut self.request,
            Direction::Response => &mut self.response,
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

struct Pipe {
    link: Link,
    last_arrival_ms: u64,
    receiver: UnboundedSender<Content>,
}

struct Packet {
    call: CallId,
    direction: Direction,
    link: Link,
    content: Content,
}

enum Content {
    /// Includes the queue in which the rest of the request arrives.
    RequestHead(request::Parts, UnboundedReceiver<Content>),
    ResponseHead(response::Parts),
    Frame(Frame<Bytes>),
    End,
    Refused,
    Reset,
}

impl Network {
    pub fn new(random: StdRng, quality: Quality) -> Self {
        Self(Arc::new(Mutex::new(NetworkState {
            random,
            quality,
            servers: BTreeMap::new(),
            links: BTreeMap::new(),
            calls: BTreeMap::new(),
            last_call: 0,
            in_flight: BTreeMap::new(),
            counts: PacketCounts::default(),
            trace: DefaultHasher::new(),
        })))
    }

    pub fn channel(&self, link: Link) -> Channel {
        let network = self.clone();
        Channel::new(move |request| network.clone().call(link, request).boxed())
    }

    pub fn listen(&self, host: Host, runtime: Handle, gateway: Gateway) {
        self.0.lock().servers.insert(host, (runtime, gateway));
    }

    /// Resets all calls of a host whose process has ended.
    pub fn close(&self, host: Host) {
        let mut state = self.0.lock();
        state.servers.remove(&host);
        let ids: Vec<_> = state.calls.keys().copied().collect();
        for id in ids {
            for direction in [Direction::Request, Direction::Response] {
                if state.calls.get_mut(&id).is_some_and(|call| call.pipe(direction).link.from == host) {
                    state.send(id, direction, Content::Reset);
                }
            }
        }
    }

    pub fn set_quality(&self, quality: Quality) {
        self.0.lock().quality = quality;
    }

    pub fn cut(&self, link: Link) {
        self.0.lock().links.entry(link).or_default().cuts += 1;
    }

    /// Undoes one cut. The held packets either arrive now, or their calls break.
    pub fn repair(&self, link: Link, delivers_held: bool) {
        let mut state = self.0.lock();
        let link = state.links.entry(link).or_default();
        link.cuts -= 1;
        for packet in mem::take(&mut link.held) {
            if delivers_held && matches!(packet.content, Content::Reset) {
                // The caller has given up meanwhile. Its request still gets the time to have an effect.
                state.counts.sent += 1;
                let arrival = (now_ms() + LONG_DELAY_MS.start(), state.counts.sent);
                state.in_flight.insert(arrival, packet);
                continue;
            }
            let content = if delivers_held { packet.content } else { Content::Reset };
            self.deliver(&mut state, Packet { content, ..packet });
        }
    }

    pub fn set_added_delay(&self, link: Link, ms: u64) {
        self.0.lock().links.entry(link).or_default().added_delay_ms = ms;
    }

    pub fn counts(&self) -> PacketCounts {
        self.0.lock().counts
    }

    /// A hash of the time, the hosts and the data of every packet that has arrived.
    pub fn trace(&self) -> u64 {
        self.0.lock().trace.finish()
    }

    pub fn deliver_due_packets(&self) {
        let mut state = self.0.lock();
        while let Some(first) = state.in_flight.first_entry().filter(|first| first.key().0 <= now_ms()) {
            let packet = first.remove();
            self.deliver(&mut state, packet);
        }
    }

    fn deliver(&self, state: &mut NetworkState, packet: Packet) {
        if let Some(link) = state.links.get_mut(&packet.link).filter(|link| link.cuts > 0) {
            return link.held.push(packet);
        }
        let Packet { call: id, direction, link, content } = packet;
        let Some(call) = state.calls.get_mut(&id) else { return };
        let data = if let Content::Frame(frame) = &content { frame.data_ref() } else { None };
        (now_ms(), id, link, data).hash(&mut state.trace);
        match content {
            Content::RequestHead(head, rest) => match state.servers.get(&link.to) {
                Some((runtime, gateway)) => {
                    let request = Request::from_parts(head, body_of(rest, None));
                    let answering = runtime.spawn(self.clone().answer(id, gateway.clone(), request));
                    call.tasks.push(answering.abort_handle());
                }
                None => state.send(id, Direction::Response, Content::Refused),
            },
            Content::Reset => drop(state.calls.remove(&id)),
            content => {
                let is_last =
                    direction == Direction::Response && matches!(content, Content::End | Content::Refused);
                drop(call.pipe(direction).receiver.send(content));
                if is_last {
                    state.calls.remove(&id);
                }
            }
        }
    }

    async fn call(self, link: Link, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (id, mut response) = self.open(link, request);
        let cancellation = ResetOnDrop { network: self, call: id };
        match response.recv().await {
            Some(Content::ResponseHead(head)) => {
                Ok(Response::from_parts(head, body_of(response, Some(cancellation))))
            }
            Some(Content::Refused) => {
                Err(Status::from_error(ConnectError("connection refused".into()).into()))
            }
            _ => Err(broken()),
        }
    }

    fn open(&self, link: Link, request: Request<Body>) -> (CallId, UnboundedReceiver<Content>) {
        let (mut head, body) = request.into_parts();
        head.extensions.clear();
        let (to_server, request) = unbounded_channel();
        let (to_caller, response) = unbounded_channel();
        let mut state = self.0.lock();
        state.last_call += 1;
        let id = state.last_call;
        let call = Call {
            request: Pipe { link, last_arrival_ms: 0, receiver: to_server },
            response: Pipe {
                link: Link { from: link.to, to: link.from },
                last_arrival_ms: 0,
                receiver: to_caller,
            },
            tasks: vec![tokio::spawn(self.clone().send_body(id, Direction::Request, body)).abort_handle()],
        };
        state.calls.insert(id, call);
        state.send(id, Direction::Request, Content::RequestHead(head, request));
        (id, response)
    }

    async fn answer(self, id: CallId, gateway: Gateway, request: Request<Body>) {
        let Ok(response) = gateway.oneshot(request).await;
        let (mut head, body) = response.into_parts();
        head.extensions.clear();
        self.0.lock().send(id, Direction::Response, Content::ResponseHead(head));
        self.send_body(id, Direction::Response, body).await;
    }

    async fn send_body(self, id: CallId, direction: Direction, mut body: Body) {
        let last = loop {
            match body.frame().await {
                Some(Ok(frame)) => self.0.lock().send(id, direction, Content::Frame(frame)),
                Some(Err(_)) => break Content::Reset,
                None => break Content::End,
            }
        };
        self.0.lock().send(id, direction, last);
    }
}

impl NetworkState {
    fn send(&mut self, call: CallId, direction: Direction, mut content: Content) {
        let Some(pipe) = self.calls.get_mut(&call).map(|call| call.pipe(direction)) else { return };
        let is_late = self.random.random_bool(self.quality.late_share);
        let is_lost = self.random.random_bool(self.quality.lost_share);
        let delays = if is_late || is_lost { LONG_DELAY_MS } else { self.quality.delay_ms.clone() };
        let added_ms = self.links.get(&pipe.link).map_or(0, |link| link.added_delay_ms);
        pipe.last_arrival_ms =
            pipe.last_arrival_ms.max(now_ms() + added_ms + self.random.random_range(delays));
        if is_lost {
            content = Content::Reset;
        }
        self.counts.sent += 1;
        self.counts.late += u64::from(is_late);
        self.counts.lost += u64::from(is_lost);
        let packet = Packet { call, direction, link: pipe.link, content };
        self.in_flight.insert((pipe.last_arrival_ms, self.counts.sent), packet);
    }
}

/// If the caller gives up, the server stops working on the call.
struct ResetOnDrop {
    network: Network,
    call: CallId,
}

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        self.network.0.lock().send(self.call, Direction::Request, Content::Reset);
    }
}

fn body_of(queue: UnboundedReceiver<Content>, cancellation: Option<ResetOnDrop>) -> Body {
    let frames = stream::unfold(Some((queue, cancellation)), |open| async {
        let (mut queue, cancellation) = open?;
        match queue.recv().await {
            Some(Content::Frame(frame)) => Some((Ok(frame), Some((queue, cancellation)))),
            Some(Content::End) => None,
            _ => Some((Err(broken()), None)),
        }
    });
    Body::new(StreamBody::new(futures_util::StreamExt::fuse(frames)))
}

fn broken() -> Status {
    Status::unavailable("connection reset")
}
