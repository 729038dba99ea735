//! A client of the members' HTTP routes, in the setting of a [`World`].
//!
//! The JSON gateway does not take the name in a certificate, so with users this always logs in as root. It calls each
//! member at its own address, whatever the route of the setting.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::{Value, json};

use super::{PASSWORD, World};
use crate::member;
use crate::run::Result;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);

trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

#[derive(Default)]
pub(super) struct Client {
    tls: Option<Arc<ClientConfig>>,
    /// The last token of each address.
    tokens: Mutex<BTreeMap<String, String>>,
}

impl World {
    /// Like [`member::get`], as the user root.
    pub fn get(&self, address: &str, path: &str) -> Option<String> {
        let Some(client) = &self.setup.client else { return member::get(address, path) };
        let login = format!("Basic {}", BASE64_STANDARD.encode(format!("root:{PASSWORD}")));
        client.send(address, &format!("GET {path}"), &login, "")
    }

    /// Calls a method of the JSON gateway, such as `kv/put`, as the user root. An error has the whole response.
    pub fn call(&self, address: &str, method: &str, request: &Value) -> Result<Value> {
        self.call_with_text(address, method, &request.to_string())
    }

    /// Like [`World::call`], for a request that is too large to be serialized each time.
    pub fn call_with_text(&self, address: &str, method: &str, request: &str) -> Result<Value> {
        let path = format!("/v3/{method}");
        let response = match &self.setup.client {
            Some(client) => client.post(address, &path, request),
            None => member::post(address, &path, request),
        };
        let response = response.unwrap_or_default();
        body_of(&response).ok_or_else(|| format!("{method} at {address}: {response:?}"))
    }

    /// Opens a watch as the user root, and returns its connection once the response has begun. A read of that fails
    /// after 30 s without data.
    pub fn watch(&self, address: &str, create_request: &Value) -> Result<Box<dyn Read>> {
        // With users, this also gets a token.
        self.call(address, "kv/range", &json!({"key": "AA==", "serializable": true}))?;
        let anonymous = Client::default();
        let client = self.setup.client.as_ref().unwrap_or(&anonymous);
        let body = json!({"create_request": create_request}).to_string();
        let request = request("POST /v3/watch HTTP/1.1", address, &client.token(address), &body);
        let open = || -> Option<Box<dyn Read>> {
            let mut response: Box<dyn Read> = send(client.connect(address, WATCH_TIMEOUT)?, &request)?;
            response.read_exact(&mut [0]).ok().map(|()| response)
        };
        open().ok_or_else(|| format!("cannot watch at {address}"))
    }
}

impl Client {
    pub(super) fn new(tls: Option<Arc<ClientConfig>>) -> Self {
        Self { tls, tokens: Mutex::default() }
    }

    /// Empty before the first login.
    fn token(&self, address: &str) -> String {
        self.tokens.lock().ok().and_then(|tokens| tokens.get(address).cloned()).unwrap_or_default()
    }

    /// Logs in if the member refuses the request with the last token, or without one.
    fn post(&self, address: &str, path: &str, body: &str) -> Option<String> {
        let line = format!("POST {path}");
        let response = self.send(address, &line, &self.token(address), body)?;
        // Without a token, etcd's gateway acts as the user in the member's certificate.
        if !["invalid auth token", "user name is empty", "permission denied"]
            .iter()
            .any(|refusal| response.contains(refusal))
        {
            return Some(response);
        }
        let login = json!({"name": "root", "password": PASSWORD}).to_string();
        let response = self.send(address, "POST /v3/auth/authenticate", "", &login)?;
        let Some(granted) = body_of(&response) else { return Some(response) };
        let token = granted["token"].as_str()?;
        self.tokens.lock().ok()?.insert(address.to_owned(), token.to_owned());
        self.send(address, &line, token, body)
    }

    fn connect(&self, address: &str, timeout: Duration) -> Option<Box<dyn Stream>> {
        let socket = TcpStream::connect(address).ok()?;
        socket.set_nodelay(true).and(socket.set_read_timeout(Some(timeout))).ok()?;
        let Some(tls) = &self.tls else { return Some(Box::new(socket)) };
        let connection = ClientConnection::new(tls.clone(), "localhost".try_into().ok()?).ok()?;
        Some(Box::new(StreamOwned::new(connection, socket)))
    }

    fn send(&self, address: &str, line: &str, authorization: &str, body: &str) -> Option<String> {
        let request = request(&format!("{line} HTTP/1.0"), address, authorization, body);
        let mut stream = send(self.connect(address, RESPONSE_TIMEOUT)?, &request)?;
        let mut response = Vec::new();
        // Data received before a reset counts.
        let _reset = stream.read_to_end(&mut response);
        Some(String::from_utf8_lossy(&response).into_owned())
    }
}

fn send<S: Write>(mut stream: S, request: &str) -> Option<S> {
    stream.write_all(request.as_bytes()).ok().map(|()| stream)
}

fn request(line: &str, address: &str, authorization: &str, body: &str) -> String {
    let mut head = format!("{line}\r\nHost: {address}\r\nContent-Length: {}\r\n", body.len());
    if !authorization.is_empty() {
        head += &format!("Authorization: {authorization}\r\n");
    }
    format!("{head}\r\n{body}")
}

/// The JSON of a successful response.
fn body_of(response: &str) -> Option<Value> {
    let (head, body) = response.split_once("\r\n\r\n")?;
    serde_json::from_str(body).ok().filter(|_| head.split(' ').nth(1) == Some("200"))
}
