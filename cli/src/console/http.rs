//! The HTTP server. Commands are not `Send`, so all connections share the task of the console.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE, LOCATION, SET_COOKIE};
use http::{HeaderName, HeaderValue, Method, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use super::Console;
use super::access::Decision;
use super::pages::FormParameters;
use super::run::CommandLine;

const MAX_CONNECTIONS: usize = 256;
const MAX_HEAD_BYTES: usize = 64 << 10;
const MAX_FORM_BYTES: usize = 8 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const HTML: &str = "text/html; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";

const SECURITY_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
];

type ConsoleResponse = http::Response<Full<Bytes>>;

fn reply(status: StatusCode, content_type: &str, body: impl Into<Bytes>) -> ConsoleResponse {
    let mut response = ConsoleResponse::new(Full::new(body.into()));
    *response.status_mut() = status;
    let security = SECURITY_HEADERS
        .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
    response.headers_mut().extend(security);
    with_header(response, CONTENT_TYPE, content_type)
}

fn with_header(mut response: ConsoleResponse, name: HeaderName, value: &str) -> ConsoleResponse {
    response.headers_mut().extend(HeaderValue::from_str(value).ok().map(|value| (name, value)));
    response
}

fn redirect(location: &str) -> ConsoleResponse {
    with_header(reply(StatusCode::SEE_OTHER, TEXT, ""), LOCATION, location)
}

fn not_found() -> ConsoleResponse {
    reply(StatusCode::NOT_FOUND, TEXT, "The console has no such page.\n")
}

impl Console<'_> {
    pub(super) async fn accept(&self, listener: TcpListener) {
        let connections = stream::repeat(()).then(|()| listener.accept());
        let serve = async |accepted: std::io::Result<_>| {
            let Ok((socket, _)) = accepted else { return sleep(ACCEPT_PAUSE).await };
            let respond = |request| async move { Ok::<_, Infallible>(self.respond(request).await) };
            let mut builder = http1::Builder::new();
            builder.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT).max_buf_size(MAX_HEAD_BYTES);
            // A broken connection concerns only its client.
            builder.serve_connection(TokioIo::new(socket), service_fn(respond)).await.ok();
        };
        connections.for_each_concurrent(MAX_CONNECTIONS, serve).await;
    }

    async fn respond(&self, request: Request<Incoming>) -> ConsoleResponse {
        let (head, body) = request.into_parts();
        let page = match self.access.decide(&head) {
            Decision::Serve(page) => page,
            Decision::Refuse(reason) => {
                // The client must not keep one of the limited connections.
                let refusal = reply(StatusCode::FORBIDDEN, TEXT, format!("{reason}\n"));
                return with_header(refusal, http::header::CONNECTION, "close");
            }
            Decision::SignIn { location, set_cookie } => {
                self.print_link("A browser has signed in. This link signs in another one:");
                return with_header(redirect(&location), SET_COOKIE, &set_cookie);
            }
        };
        if head.method == Method::GET {
            return self
                .get(page, FormParameters::parse(head.uri.query().unwrap_or_default().as_bytes()))
                .await;
        }
        match timeout(READ_TIMEOUT, Limited::new(body, MAX_FORM_BYTES).collect()).await {
            Ok(Ok(form)) if head.method == Method::POST => {
                self.post(page, &FormParameters::parse(&form.to_bytes()))
            }
            _ => reply(
                StatusCode::BAD_REQUEST,
                TEXT,
                "The console accepts only GET, and POST with a small form.\n",
            ),
        }
    }

    async fn get(&self, page: &str, parameters: FormParameters) -> ConsoleResponse {
        let ok = |content_type, body: &'static str| reply(StatusCode::OK, content_type, body);
        match page {
            "console.css" => ok("text/css; charset=utf-8", include_str!("assets/console.css")),
            "console.js" => ok("text/javascript; charset=utf-8", include_str!("assets/console.js")),
            "icon.svg" => ok("image/svg+xml", include_str!("assets/icon.svg")),
            "evidence.md" => self.evidence().await,
            _ => match self.render(page, &parameters).await {
                Some(markup) => reply(StatusCode::OK, HTML, markup.into_string()),
                None => not_found(),
            },
        }
    }

    async fn evidence(&self) -> ConsoleResponse {
        let run = self.query(CommandLine::new("encryption report")).await;
        let outcome = run.outcome();
        if let Some(markdown) = outcome.and_then(|outcome| outcome.verbatim.clone()) {
            let response = reply(StatusCode::OK, TEXT, markdown);
            return with_header(response, CONTENT_DISPOSITION, "attachment; filename=evidence.md");
        }
        let reason = outcome.and_then(|outcome| outcome.error.as_ref()).map_or("", |error| error.message());
        reply(StatusCode::BAD_GATEWAY, TEXT, format!("The report is not available: {reason}\n"))
    }

    fn post(&self, page: &str, form: &FormParameters) -> ConsoleResponse {
        let number = match page {
            "start" => self.start_step(form.get("step"), form.get("reason")),
            "answer" => self.steps.answer(form.get("run"), form.get("answer")),
            _ => return not_found(),
        };
        match number {
            Ok(number) => redirect(&format!("run?run={number}")),
            Err(reason) => reply(StatusCode::FORBIDDEN, TEXT, format!("{reason}\n")),
        }
    }
}
