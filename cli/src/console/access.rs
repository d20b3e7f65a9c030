//! Decides which requests get an answer.
//!
//! The process has the operator's credentials, and every local user and every open web page can reach its port. A
//! browser signs in with a token that works once. It then needs two secrets: a cookie, and the first segment of the
//! path. Browsers send cookies to all ports of a host, but this cookie is limited to the secret path.

use std::cell::RefCell;

use elastickv_sys::random::SharedRandom;
use http::Method;
use http::request::Parts;
use subtle::ConstantTimeEq;

const SIGN_IN_PATH: &str = "/sign-in/";
const COOKIE: &str = "elastickv-console=";

pub struct ConsoleAccess {
    random: SharedRandom,
    token: RefCell<String>,
    path: String,
    cookie: String,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Decision<'a> {
    /// The rest of the path, after the secret.
    Serve(&'a str),
    SignIn {
        location: String,
        set_cookie: String,
    },
    Refuse(&'static str),
}

fn secret(random: &SharedRandom) -> String {
    hex::encode(random.bytes16())
}

fn is_same(given: &str, secret: &str) -> bool {
    given.as_bytes().ct_eq(secret.as_bytes()).into()
}

impl ConsoleAccess {
    pub fn new(random: SharedRandom) -> Self {
        Self { token: secret(&random).into(), path: secret(&random), cookie: secret(&random), random }
    }

    pub fn sign_in_path(&self) -> String {
        format!("{SIGN_IN_PATH}{}", self.token.borrow())
    }

    pub fn decide<'a>(&self, request: &'a Parts) -> Decision<'a> {
        let headers =
            |name| request.headers.get_all(name).into_iter().map(|it| it.to_str().unwrap_or_default());
        // A web page can make its own name resolve to this machine. The port may differ behind a tunnel.
        let host = headers("host").next().unwrap_or_default();
        let name =
            host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |it| it.0);
        if !["127.0.0.1", "localhost", "[::1]"].contains(&name) {
            return Decision::Refuse("The console answers only for the host names 127.0.0.1 and localhost.");
        }
        let is_own = match headers("sec-fetch-site").next() {
            Some("same-origin") => true,
            // The user has typed the address, or the client is not a browser.
            Some("none") | None => request.method == Method::GET,
            Some(_) => false,
        };
        if !is_own {
            return Decision::Refuse(
                "The console refuses requests from other pages. Paste its link into the address bar.",
            );
        }
        if let Some(token) = request.uri.path().strip_prefix(SIGN_IN_PATH) {
            return self.sign_in(token);
        }
        let (path, page) = request.uri.path().trim_start_matches('/').split_once('/').unwrap_or_default();
        let cookies = headers("cookie").flat_map(|line| line.split(';'));
        let has_cookie =
            cookies.filter_map(|it| it.trim().strip_prefix(COOKIE)).any(|it| is_same(it, &self.cookie));
        if has_cookie & is_same(path, &self.path) {
            return Decision::Serve(page);
        }
        Decision::Refuse("You are not signed in. Open the last link that `elastickv-admin ui` has printed.")
    }

    fn sign_in(&self, token: &str) -> Decision<'static> {
        if !is_same(token, &self.token.borrow()) {
            return Decision::Refuse(
                "A link works only once. Open the last link that `elastickv-admin ui` has printed.",
            );
        }
        self.token.replace(secret(&self.random));
        let location = format!("/{}/", self.path);
        let set_cookie = format!("{COOKIE}{}; Path={location}; HttpOnly; SameSite=Strict", self.cookie);
        Decision::SignIn { location, set_cookie }
    }
}
