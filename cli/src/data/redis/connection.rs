//! A small client for RESP2. The crate `redis` would add about 30 dependencies, and it cannot skip a large reply.

use std::io;
use std::time::Duration;

use elastickv_tls::{Dialer, HandshakeRejection, dial_plaintext, is_handshake_error};
use elastickv_types::PeerAddress;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use crate::error::{CliError, Code};
use crate::output::amounts::duration_text;

/// The longest argument that the cluster accepts.
pub const MAX_STRING_BYTES: u64 = 16 << 20;
const MAX_LINE_BYTES: u64 = 64 << 10;
const MAX_NESTING: u8 = 4;
const CONNECT_TIME: Duration = Duration::from_secs(5);

pub enum RespReply {
    Error(String),
    Integer(i64),
    /// A bulk string or a status.
    String(Vec<u8>),
    /// The size of a string that was skipped.
    TooLarge(u64),
    Null,
    Array(Vec<RespReply>),
}

/// How to connect to a server.
pub struct RedisEndpoint {
    pub address: PeerAddress,
    pub dialer: Option<Dialer>,
    /// The arguments of `AUTH`. Empty if the server needs no authentication.
    pub login: Vec<Vec<u8>>,
    /// The hint if the server rejects the credentials.
    pub login_hint: &'static str,
    /// The time limit of each reply.
    pub time_limit: Duration,
}

trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

pub struct RespConnection<'a> {
    server: &'a RedisEndpoint,
    socket: BufReader<Box<dyn Socket>>,
    unsent: Vec<u8>,
}

impl RedisEndpoint {
    pub(crate) async fn connect(&self) -> Result<RespConnection<'_>, CliError> {
        let socket =
            timeout(CONNECT_TIME, self.dial()).await.unwrap_or_else(|_| Err(timed_out(CONNECT_TIME)));
        let socket = BufReader::new(socket.map_err(|error| self.io_error(&error))?);
        let mut connection = RespConnection { server: self, socket, unsent: Vec::new() };
        if !self.login.is_empty() {
            let words: Vec<&[u8]> =
                std::iter::once(&b"AUTH"[..]).chain(self.login.iter().map(Vec::as_slice)).collect();
            connection.call(&words).await?;
        }
        Ok(connection)
    }

    async fn dial(&self) -> io::Result<Box<dyn Socket>> {
        let uri = format!("redis://{}", self.address).parse().map_err(io::Error::other)?;
        Ok(match self.dialer.clone() {
            Some(dialer) => Box::new(dialer.dial(uri, HandshakeRejection::default()).await?.into_inner()),
            None => Box::new(dial_plaintext(uri, HandshakeRejection::default()).await?.into_inner()),
        })
    }

    fn io_error(&self, error: &io::Error) -> CliError {
        let code = if is_handshake_error(error) { Code::TlsFailed } else { Code::CannotConnect };
        CliError::new(code, format!("{}: {error}", self.address))
            .state("nothing was changed")
            .hint("check that this address is a Redis port, and check the TLS options")
    }
}

impl RespConnection<'_> {
    /// Adds a command to the pipeline. The next call of [`RespConnection::receive`] sends it.
    pub fn queue(&mut self, words: &[&[u8]]) {
        self.unsent.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            self.unsent.extend(format!("${}\r\n", word.len()).bytes());
            self.unsent.extend_from_slice(word);
            self.unsent.extend(b"\r\n");
        }
    }

    pub fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    /// Returns the next reply, which may be an error reply.
    pub(crate) async fn receive(&mut self) -> Result<RespReply, CliError> {
        let server = self.server;
        let exchange = async {
            self.socket.write_all(&std::mem::take(&mut self.unsent)).await?;
            self.socket.flush().await?;
            self.read_reply(MAX_NESTING).await
        };
        let reply =
            timeout(server.time_limit, exchange).await.unwrap_or_else(|_| Err(timed_out(server.time_limit)));
        reply.map_err(|error| server.io_error(&error))
    }

    /// Runs one command. An error reply becomes an error.
    pub(crate) async fn call(&mut self, words: &[&[u8]]) -> Result<RespReply, CliError> {
        self.queue(words);
        match self.receive().await? {
            reply @ RespReply::Error(_) => Err(self.unexpected(&reply)),
            reply => Ok(reply),
        }
    }

    pub(crate) async fn select(&mut self, database: u32) -> Result<(), CliError> {
        self.call(&[b"SELECT", database.to_string().as_bytes()]).await.map(drop)
    }

    /// Returns the keys of one step, and the next cursor. The cursor is `None` at the start and at the end of a scan.
    pub(crate) async fn scan(
        &mut self,
        cursor: Option<&[u8]>,
        pattern: &str,
        count: usize,
    ) -> Result<ScanPage, CliError> {
        let count = count.to_string();
        let words: [&[u8]; 6] =
            [b"SCAN", cursor.unwrap_or(b"0"), b"MATCH", pattern.as_bytes(), b"COUNT", count.as_bytes()];
        let reply = self.call(&words).await?;
        let RespReply::Array(parts) = &reply else { return Err(self.unexpected(&reply)) };
        let [RespReply::String(next), keys] = parts.as_slice() else { return Err(self.unexpected(&reply)) };
        Ok(ScanPage { keys: self.strings(keys)?, next: Some(next.clone()).filter(|next| next != b"0") })
    }

    /// The lines of a section of `INFO`, as names and values.
    pub(crate) async fn info(&mut self, section: &str) -> Result<Vec<(String, String)>, CliError> {
        let reply = self.call(&[b"INFO", section.as_bytes()]).await?;
        let RespReply::String(text) = &reply else { return Err(self.unexpected(&reply)) };
        let text = String::from_utf8_lossy(text);
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Ok(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub fn strings(&self, reply: &RespReply) -> Result<Vec<Vec<u8>>, CliError> {
        let RespReply::Array(items) = reply else { return Err(self.unexpected(reply)) };
        let string = |item: &RespReply| match item {
            RespReply::String(string) => Ok(string.clone()),
            other => Err(self.unexpected(other)),
        };
        items.iter().map(string).collect()
    }

    /// The error for a reply after which the import cannot continue.
    pub fn unexpected(&self, reply: &RespReply) -> CliError {
        let text = if let RespReply::Error(text) = reply { text } else { "unexpected reply" };
        let error = |code| CliError::new(code, format!("{}: {text}", self.server.address));
        match text.split(' ').next().unwrap_or_default() {
            "NOAUTH" | "WRONGPASS" => error(Code::Unauthenticated).hint(self.server.login_hint),
            "NOPERM" => error(Code::NotPermitted).hint(self.server.login_hint),
            "CLUSTERDOWN" => error(Code::NoLeader),
            "TRYAGAIN" | "BUSY" | "LOADING" => error(Code::Busy),
            "OOM" => error(Code::StorageFull),
            _ => error(Code::Usage).state("nothing was changed").hint("{cli} redis import --help"),
        }
    }

    async fn read_reply(&mut self, nesting: u8) -> io::Result<RespReply> {
        let invalid = || io::Error::other("the reply is not in the Redis protocol");
        let mut line = Vec::new();
        if (&mut self.socket).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await? == 0 {
            return Err(io::Error::other("the server has closed the connection"));
        }
        let line = String::from_utf8_lossy(&line);
        Ok(match line.strip_suffix("\r\n").and_then(|line| line.split_at_checked(1)).ok_or_else(invalid)? {
            ("+", text) => RespReply::String(text.into()),
            ("-", text) => RespReply::Error(text.replace(char::is_control, " ")),
            (":", number) => RespReply::Integer(number.parse().map_err(|_| invalid())?),
            ("$" | "*", "-1") => RespReply::Null,
            ("$", len) => self.read_string(len.parse().map_err(|_| invalid())?).await?,
            ("*", count) if nesting > 0 => {
                let mut items = Vec::new();
                for _ in 0..count.parse::<u32>().map_err(|_| invalid())? {
                    items.push(Box::pin(self.read_reply(nesting - 1)).await?);
                }
                RespReply::Array(items)
            }
            _ => return Err(invalid()),
        })
    }

    async fn read_string(&mut self, len: u64) -> io::Result<RespReply> {
        let reply = if len > MAX_STRING_BYTES {
            tokio::io::copy_buf(&mut (&mut self.socket).take(len), &mut tokio::io::sink()).await?;
            RespReply::TooLarge(len)
        } else {
            let mut string = vec![0; len as usize];
            self.socket.read_exact(&mut string).await?;
            RespReply::String(string)
        };
        let _line_end = self.socket.read_u16().await?;
        Ok(reply)
    }
}

pub struct ScanPage {
    pub keys: Vec<Vec<u8>>,
    pub next: Option<Vec<u8>>,
}

fn timed_out(limit: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {}", duration_text(limit)))
}
