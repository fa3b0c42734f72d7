//! Sends JSON requests to the endpoints of etcd in turn, and logs in when a token is needed.

use std::io::{BufRead, BufReader, Read};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ringlane_sys::secret_file::{self, Stamp};
use serde_json::{Value, json};
use ureq::{Agent, BodyReader};
use zeroize::Zeroizing;

use crate::{Error, Options};

/// Longest message in bytes: several times what the largest cluster stores.
const MESSAGE_BYTES_MAX: u64 = 16 << 20;
/// Most characters of etcd's own text in an error.
const QUOTE_CHARS_MAX: usize = 200;
/// gRPC's codes `CANCELLED`, `DEADLINE_EXCEEDED` and `UNAVAILABLE`: another member may do better.
const UNAVAILABLE: [i64; 3] = [1, 4, 14];
/// The first and the longest pause after a wrong password. etcd hashes the password of each attempt.
const LOGIN_PAUSE_MIN: Duration = Duration::from_secs(1);
const LOGIN_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The usual causes of failures whose own text does not help.
const GATEWAY_OFF: &str = "its JSON gateway is off: set `enable-grpc-gateway: true` in etcd";
const GATEWAY_CUT_OFF: &str = "its JSON gateway cannot reach etcd itself: with --client-cert-auth, \
    etcd's own certificate needs the extended key usage clientAuth";
const CERTIFICATE_REFUSED: &str = "etcd may require another --etcd-cert: one of its trusted CA, \
    with the extended key usage clientAuth";

/// The connection to an etcd cluster. No lock is held during a request.
pub(crate) struct Gateway {
    options: Options,
    urls: Vec<String>,
    timeout: Duration,
    state: Mutex<State>,
}

struct State {
    agent: Agent,
    /// The TLS files as they were when `agent` was made.
    stamps: [Option<Stamp>; 3],
    /// The endpoint that replied last.
    preferred: usize,
    token: Option<Zeroizing<String>>,
    refused_login: Option<RefusedLogin>,
}

/// A wrong password, which is not sent again for a while.
struct RefusedLogin {
    /// The login file as it was then.
    stamp: Option<Stamp>,
    error: Error,
    at: Instant,
    pause: Duration,
}

/// The messages of a reply. Only a watch has more than one.
pub(crate) struct Messages {
    url: String,
    status: u16,
    reader: BufReader<BodyReader<'static>>,
}

impl Gateway {
    pub fn new(options: &Options, timeout: Duration) -> Result<Self, Error> {
        let (urls, stamps) = (options.urls()?, options.tls_stamps());
        options.login()?;
        let state = State {
            agent: agent(options)?,
            stamps,
            preferred: 0,
            token: None,
            refused_login: None,
        };
        Ok(Self { options: options.clone(), urls, timeout, state: Mutex::new(state) })
    }

    /// Sends a request to `/v3/{path}` and returns its reply.
    pub fn call(&self, path: &str, request: &Value) -> Result<Value, Error> {
        self.open(path, request, self.timeout).map(|(reply, _)| reply)
    }

    /// Returns the first message of a reply and the stream of the others, which ends after `span`.
    pub fn open(
        &self,
        path: &str,
        request: &Value,
        span: Duration,
    ) -> Result<(Value, Messages), Error> {
        let (body, first) = (request.to_string(), self.state().preferred);
        let mut failures = Vec::new();
        for place in (first..self.urls.len()).chain(0..first) {
            match self.open_at(&self.urls[place], path, &body, span) {
                Err(Error::Unreachable(why) | Error::Malformed(why)) => failures.push(why),
                outcome => {
                    self.state().preferred = place;
                    return outcome;
                }
            }
        }
        self.reload_tls()?;
        Err(Error::Unreachable(failures.join("; ")))
    }

    fn open_at(
        &self,
        url: &str,
        path: &str,
        body: &str,
        span: Duration,
    ) -> Result<(Value, Messages), Error> {
        let token = self.state().token.clone();
        match self.post(url, path, body, token.as_deref(), span) {
            Err(error) if error.needs_login() => {
                let token = self.log_in(url)?;
                self.state().token.clone_from(&token);
                self.post(url, path, body, token.as_deref(), span)
            }
            outcome => outcome,
        }
    }

    /// Returns a new token, or `None` if etcd no longer has logins. The file is read each time, so
    /// a changed password needs no restart.
    fn log_in(&self, url: &str) -> Result<Option<Zeroizing<String>>, Error> {
        let help = "etcd requires a login: give --etcd-login-file FILE";
        let stamp = self.options.login_file.as_deref().and_then(secret_file::stamp);
        let pause = match self.state().refused_login.as_mut().filter(|it| it.stamp == stamp) {
            Some(last) if last.at.elapsed() < last.pause => return Err(last.error.clone()),
            Some(last) => {
                // Other threads wait for the outcome of this attempt.
                last.at = Instant::now();
                LOGIN_PAUSE_MAX.min(2 * last.pause)
            }
            None => LOGIN_PAUSE_MIN,
        };
        let login = self.options.login()?.ok_or_else(|| Error::Options(help.into()))?;
        let body = json!({ "name": login.name, "password": *login.password }).to_string();
        match self.post(url, "auth/authenticate", &Zeroizing::new(body), None, self.timeout) {
            Ok((reply, _)) => match reply["token"].as_str() {
                Some(token) => {
                    self.state().refused_login = None;
                    Ok(Some(Zeroizing::new(token.into())))
                }
                None => Err(Error::Malformed(format!("{url}: a login has returned no token"))),
            },
            Err(Error::Refused { message, .. }) if message.contains("is not enabled") => Ok(None),
            Err(Error::Refused { code, message }) if message.contains("authentication failed") => {
                let message = format!("{message}: correct --etcd-login-file");
                let (error, at) = (Error::Refused { code, message }, Instant::now());
                let refused = RefusedLogin { stamp, error: error.clone(), at, pause };
                self.state().refused_login = Some(refused);
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    fn post(
        &self,
        url: &str,
        path: &str,
        body: &str,
        token: Option<&String>,
        span: Duration,
    ) -> Result<(Value, Messages), Error> {
        let request = self.state().agent.post(format!("{url}/v3/{path}"));
        let request = request.config().timeout_global(Some(span)).build();
        // A member without a leader then fails at once, and ends its watches.
        let mut request = request.header("Grpc-Metadata-Hasleader", "true");
        if let Some(token) = token {
            request = request.header("Authorization", token);
        }
        let response = request.content_type("application/json").send(body);
        let response = response.map_err(|error| unreachable(url, &error.to_string()))?;
        let status = response.status().as_u16();
        let reader = BufReader::new(response.into_body().into_reader());
        let mut messages = Messages { url: url.into(), status, reader };
        let first = messages.next()?;
        Ok((first, messages))
    }

    /// Reads the TLS files again if they have changed, as after a renewal.
    fn reload_tls(&self) -> Result<(), Error> {
        let stamps = self.options.tls_stamps();
        if stamps != self.state().stamps {
            let agent = agent(&self.options)?;
            let mut state = self.state();
            (state.agent, state.stamps) = (agent, stamps);
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of the lock panics")
    }
}

fn agent(options: &Options) -> Result<Agent, Error> {
    // A proxy or a redirect would send the password to another host.
    let config = Agent::config_builder().proxy(None).max_redirects(0).http_status_as_error(false);
    Ok(config.tls_config(options.tls()?).build().into())
}

impl Messages {
    /// Waits for the next message.
    pub fn next(&mut self) -> Result<Value, Error> {
        let (url, mut line) = (&self.url, Vec::new());
        let read = self.reader.by_ref().take(MESSAGE_BYTES_MAX).read_until(b'\n', &mut line);
        match read.map_err(|error| Error::Unreachable(format!("{url}: {error}")))? as u64 {
            0 => return Err(Error::Unreachable(format!("{url}: the reply has ended early"))),
            MESSAGE_BYTES_MAX => {
                return Err(Error::Malformed(format!("{url}: the reply exceeds 16 MiB")));
            }
            _ => {}
        }
        let mut message: Value = serde_json::from_slice(&line).unwrap_or_default();
        // A stream wraps each of its messages.
        if let Some(result) = message.get_mut("result") {
            message = result.take();
        }
        let error = if message["error"].is_object() { &message["error"] } else { &message };
        if let Some(text) = error["message"].as_str().or(message["cancel_reason"].as_str()) {
            let code = error["code"].as_i64().or(error["grpc_code"].as_i64()).unwrap_or(2);
            return Err(match UNAVAILABLE.contains(&code) {
                // The gateway is a gRPC client of its own etcd, and reports that connection's errors.
                true if self.status == 503 && is_tls(url) && is_connection_error(text) => {
                    Error::Unreachable(format!("{url}: {GATEWAY_CUT_OFF}"))
                }
                true => Error::Unreachable(format!("{url}: {}", quoted(text))),
                false => Error::Refused { code, message: quoted(text) },
            });
        }
        if self.status == 404 && line.starts_with(b"404 page not found") {
            return Err(Error::Malformed(format!(
                "{url}: 404, so it is not etcd or {GATEWAY_OFF}"
            )));
        }
        if self.status != 200 || !message["header"].is_object() {
            // etcd explains some refusals in plain text. A success may hold a token.
            let text =
                String::from_utf8_lossy(if self.status == 200 { b"not etcd" } else { &line });
            return Err(Error::Malformed(format!("{url}: {} {}", self.status, quoted(&text))));
        }
        Ok(message)
    }
}

fn is_tls(url: &str) -> bool {
    url.starts_with("https:")
}

/// Whether gRPC's text is about a connection that was cut. It varies with the timing.
fn is_connection_error(text: &str) -> bool {
    ["connection closed", "connection reset", "broken pipe", "tls:"]
        .iter()
        .any(|it| text.contains(it))
}

/// The error for a request without a response. In TLS 1.3, the alert about a client's certificate
/// follows the handshake, and a write can fail before it is read.
fn unreachable(url: &str, why: &str) -> Error {
    let signs = ["received fatal alert", "Broken pipe", "Connection reset"];
    Error::Unreachable(match is_tls(url) && signs.iter().any(|it| why.contains(it)) {
        true => format!("{url}: {why} ({CERTIFICATE_REFUSED})"),
        false => format!("{url}: {why}"),
    })
}

/// Shortens etcd's text, and removes what could forge a log line.
fn quoted(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(QUOTE_CHARS_MAX).collect()
}
