//! The session: nghttp2's object, the state that its callbacks write to, and the calls into it.
//!
//! A [`Session`] owns nghttp2's object and one [`State`]; nghttp2 keeps a pointer to the state and passes it to every
//! callback. Callbacks run only inside calls into nghttp2, and no reference to the state is held across such a call, so
//! there is never more than one reference at a time.

use std::borrow::Cow;
use std::ffi::{c_int, c_void};
use std::ptr::NonNull;
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};
use libnghttp2_sys as sys;

use crate::flood::FrameBudget;
use crate::head::Head;
use crate::memory;
use crate::output::Output;
use crate::streams::{Field, Stream, StreamId, Streams, Trailers};
use crate::validate;

/// [`Session::send`] returns after about this many bytes.
pub const SEND_AT_ONCE: usize = 64 << 10;
/// Maximum number of frames that continue a header block; each has at most 16 KiB.
pub const CONTINUATIONS: usize = 8;
/// Maximum number of unsent responses to pings and settings: more than the frames in twice 64 KiB.
const UNSENT_ACKS: usize = 20_000;
/// Maximum number of settings in one frame.
const SETTINGS: usize = 64;
/// A request whose fields exceed the limit by this factor is treated as an attack.
const HEADER_FLOOD_FACTOR: usize = 4;
/// nghttp2's own limits on the rate of stream resets and suspicious frames, effectively disabled:
/// [`crate::FRAME_BUDGET`] is stricter where it matters, and lenient with frames that only cost the time to skip them
/// (priorities, extensions).
const UNCOUNTED: (u64, u64) = (1 << 30, 1 << 30);
/// The default urgency of a stream in RFC 9218.
const DEFAULT_URGENCY: u32 = 3;
/// Maximum length of a DATA frame.
const ONE_FRAME: usize = 16 << 10;
const NO_FLAGS: u8 = sys::NGHTTP2_FLAG_NONE as u8;

/// Limits for the peer.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of open streams.
    pub streams: u32,
    /// Maximum size of a request's fields, as HTTP/2 counts them.
    pub header_bytes: u32,
    /// Flow control window of one stream, in bytes.
    pub stream_window: u32,
    /// Flow control window of the connection, in bytes.
    pub connection_window: u32,
}

/// The connection must be closed; [`Error::goaway_frame`] tells the peer why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Error(c_int);

impl Error {
    /// Whether the peer has exceeded a limit on frames.
    pub fn is_flood(self) -> bool {
        !matches!(self.0, sys::NGHTTP2_ERR_BAD_CLIENT_MAGIC | sys::NGHTTP2_ERR_NOMEM)
    }

    /// The GOAWAY frame to send before closing, after all earlier output.
    pub fn goaway_frame(self) -> [u8; 17] {
        let code = match self.0 {
            sys::NGHTTP2_ERR_BAD_CLIENT_MAGIC => sys::NGHTTP2_PROTOCOL_ERROR,
            sys::NGHTTP2_ERR_NOMEM => sys::NGHTTP2_INTERNAL_ERROR,
            // Floods, detected by nghttp2 or by our own limits.
            _ => sys::NGHTTP2_ENHANCE_YOUR_CALM,
        };
        let mut frame = [0, 0, 8, sys::NGHTTP2_GOAWAY as u8, 0, 0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0];
        frame[13..].copy_from_slice(&code.to_be_bytes());
        frame
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // SAFETY: the function accepts any number and returns a static, terminated string.
        let text = unsafe { std::ffi::CStr::from_ptr(sys::nghttp2_strerror(self.0)) };
        f.write_str(&text.to_string_lossy())
    }
}

impl std::error::Error for Error {}

/// A violation of the protocol that the session has answered by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    /// One stream was reset, or its request refused.
    Stream(Cow<'static, str>),
    /// The session is [over](SessionStatus::Over).
    Connection(String),
}

/// A result of a call to the session. [Accepted](Session::accept) streams are identified by their tags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The fields of a request have arrived: [`Session::take_request`].
    Request(StreamId),
    /// More of a request's body, or its end, has arrived: [`Session::take_body`].
    Data(usize),
    /// Everything pushed to a response has been sent.
    Drained(usize),
    /// The stream is closed.
    Closed(usize),
    /// The peer responded to a ping.
    Pong,
}

/// Whether the session continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionStatus {
    Open,
    /// There is nothing left to read or send.
    Over,
}

/// The state that callbacks write to.
struct State {
    streams: Streams,
    events: Vec<Event>,
    /// Destination of [`Session::send`].
    out: Output,
    /// The request whose fields are arriving; header blocks do not interleave.
    receiving: Head,
    header_bytes: usize,
    budget: FrameBudget,
    /// Bytes of responses sent so far, without their fields.
    sent: u64,
    protocol_error: Option<ProtocolError>,
}

/// The server side of one connection; see the crate documentation.
pub struct Session {
    raw: NonNull<sys::nghttp2_session>,
    state: NonNull<State>,
}

// SAFETY: nghttp2's session is not tied to a thread, and the targets of both pointers are owned and not shared.
unsafe impl Send for Session {}

impl Session {
    /// Creates a session; its settings are the first output.
    pub fn new(limits: Limits) -> Self {
        let state = Box::new(State {
            streams: Streams::default(),
            events: Vec::new(),
            out: Output::default(),
            receiving: Head::default(),
            header_bytes: limits.header_bytes as usize,
            budget: FrameBudget::new(Instant::now()),
            sent: 0,
            protocol_error: None,
        });
        let state = NonNull::from(Box::leak(state));
        let raw = new_raw(state);
        let session = Self { raw, state };
        let settings = [
            (sys::NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, limits.streams),
            (sys::NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, limits.stream_window),
            (sys::NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, limits.header_bytes),
            // Priorities are set by the server: see `interleave`.
            (sys::NGHTTP2_SETTINGS_NO_RFC7540_PRIORITIES, 1),
        ]
        .map(|(id, value)| sys::nghttp2_settings_entry { settings_id: id as i32, value });
        // SAFETY: the session is valid; the settings are copied.
        unsafe {
            sys::nghttp2_submit_settings(raw.as_ptr(), NO_FLAGS, settings.as_ptr(), settings.len());
            sys::nghttp2_session_set_local_window_size(raw.as_ptr(), NO_FLAGS, 0, limits.connection_window as i32);
        }
        session
    }

    fn state(&mut self) -> &mut State {
        // SAFETY: owned by the session. Only callbacks access it otherwise. They run inside calls made by other
        // methods, none of which holds this reference across such a call.
        unsafe { self.state.as_mut() }
    }

    /// Processes data received from the peer.
    ///
    /// # Errors
    /// The peer floods the connection, or speaks another protocol. (The session itself reports other protocol
    /// violations to the peer, and is then [over](SessionStatus::Over).)
    pub fn receive(&mut self, bytes: &[u8]) -> Result<(), Error> {
        // SAFETY: the session is valid, and the bytes outlive the call.
        let taken = unsafe { sys::nghttp2_session_mem_recv2(self.raw.as_ptr(), bytes.as_ptr(), bytes.len()) };
        if taken < 0 { Err(Error(taken as c_int)) } else { Ok(()) }
    }

    /// Appends pending output to `out`, until that has about [`SEND_AT_ONCE`] bytes.
    ///
    /// # Errors
    /// The connection cannot continue.
    pub fn send(&mut self, out: &mut Output) -> Result<(), Error> {
        std::mem::swap(&mut self.state().out, out);
        // SAFETY: the session is valid.
        let result = unsafe { sys::nghttp2_session_send(self.raw.as_ptr()) };
        std::mem::swap(&mut self.state().out, out);
        if result != 0 { Err(Error(result)) } else { Ok(()) }
    }

    /// Bytes of responses sent so far, and whether more are waiting to be sent.
    pub fn progress(&mut self) -> (u64, bool) {
        let state = self.state();
        (state.sent, state.streams.values().any(|stream| stream.queued > 0))
    }

    /// Moves new events to the end of `events`.
    pub fn events(&mut self, events: &mut Vec<Event>) {
        events.append(&mut self.state().events);
    }

    /// Takes the error that ended the connection, or else the first of a stream since the last call. Call it after
    /// [`Session::send`].
    pub fn take_protocol_error(&mut self) -> Option<ProtocolError> {
        self.state().protocol_error.take()
    }

    /// Takes the head of a request, and its body if that is already complete; `None` when its stream is closed.
    pub fn take_request(&mut self, id: StreamId) -> Option<(Head, Option<BytesMut>)> {
        let stream = self.state().streams.get_mut(&id)?;
        let head = stream.head.take()?;
        if !stream.ended {
            return Some((head, None));
        }
        let body = std::mem::take(&mut stream.inbox);
        self.consume(id, body.len());
        Some((head, Some(body)))
    }

    /// Assigns the tag by which later events identify the stream.
    pub fn accept(&mut self, id: StreamId, tag: usize) {
        self.state().budget.earn();
        if let Some(stream) = self.state().streams.get_mut(&id) {
            stream.tag = Some(tag);
        }
    }

    /// Takes the received part of a request's body, and whether it is complete. The peer may send more once the bytes
    /// are [consumed](Session::consume).
    pub fn take_body(&mut self, id: StreamId) -> (BytesMut, bool) {
        match self.state().streams.get_mut(&id) {
            Some(stream) => {
                stream.announced = false;
                (std::mem::take(&mut stream.inbox), stream.ended)
            }
            None => (BytesMut::new(), true),
        }
    }

    /// Reopens the flow control window by `len` bytes of body that were processed. For a closed stream they still count
    /// for the connection.
    pub fn consume(&mut self, id: StreamId, len: usize) {
        if len > 0 {
            // SAFETY: the session is valid.
            unsafe { sys::nghttp2_session_consume(self.raw.as_ptr(), id, len) };
        }
    }

    /// Like [`Session::consume`], for the connection only: the window of the stream stays smaller by these bytes.
    pub fn consume_connection(&mut self, len: usize) {
        // SAFETY: the session is valid.
        unsafe { sys::nghttp2_session_consume_connection(self.raw.as_ptr(), len) };
    }

    /// Raises the flow control window of a stream to `window` bytes, unless its request is complete.
    pub fn widen(&mut self, id: StreamId, window: u32) {
        if self.state().streams.get(&id).is_some_and(|stream| !stream.ended) {
            // SAFETY: the session is valid.
            unsafe { sys::nghttp2_session_set_local_window_size(self.raw.as_ptr(), NO_FLAGS, id, window as i32) };
        }
    }

    /// Sends a complete response: status 200, fields, body and trailers.
    pub fn answer(
        &mut self,
        id: StreamId,
        fields: &[(&'static str, &'static str)],
        body: impl IntoIterator<Item = Bytes>,
        trailers: Trailers,
    ) {
        let Some(stream) = self.state().streams.get_mut(&id) else { return };
        stream.outbox.extend(body.into_iter().filter(|piece| !piece.is_empty()));
        stream.queued = stream.outbox.iter().map(Bytes::len).sum();
        stream.finished = true;
        stream.trailers = trailers;
        if stream.queued > ONE_FRAME {
            self.interleave(id);
        }
        self.respond_static(id, fields, true);
    }

    /// Sends a response one frame at a time, alternating with others. nghttp2 would otherwise send it completely first.
    fn interleave(&mut self, id: StreamId) {
        let priority = sys::nghttp2_extpri { urgency: DEFAULT_URGENCY, inc: 1 };
        // SAFETY: the session is valid; the priority is copied.
        unsafe { sys::nghttp2_session_change_extpri_stream_priority(self.raw.as_ptr(), id, &raw const priority, 1) };
    }

    /// Starts the response to a request; without a body, this completes it.
    pub fn respond<'a>(
        &mut self,
        id: StreamId,
        status: &str,
        fields: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
        body: bool,
    ) {
        let mut nva = vec![nv(b":status", status.as_bytes(), 0)];
        nva.extend(fields.into_iter().map(|(name, value)| nv(name, value, 0)));
        submit_response(self.raw, id, &nva, body);
    }

    /// As [`Session::respond`] with status 200 and a few static fields, which are not copied.
    pub fn respond_static(&mut self, id: StreamId, fields: &[(&'static str, &'static str)], body: bool) {
        const NO_COPY: u8 = (sys::NGHTTP2_NV_FLAG_NO_COPY_NAME | sys::NGHTTP2_NV_FLAG_NO_COPY_VALUE) as u8;
        let mut nva = [nv(b":status", b"200", NO_COPY); 4];
        let mut len = 1;
        for (slot, (name, value)) in nva[1..].iter_mut().zip(fields) {
            *slot = nv(name.as_bytes(), value.as_bytes(), NO_COPY);
            len += 1;
        }
        submit_response(self.raw, id, &nva[..len], body);
    }

    /// Appends to a response's body and returns the number of unsent bytes. Does nothing when the stream is closed.
    pub fn push(&mut self, id: StreamId, bytes: Bytes) -> usize {
        let Some(stream) = self.state().streams.get_mut(&id) else { return 0 };
        if bytes.is_empty() {
            return stream.queued;
        }
        stream.queued += bytes.len();
        stream.outbox.push_back(bytes);
        let queued = stream.queued;
        if queued > ONE_FRAME {
            self.interleave(id);
        }
        self.resume(id);
        queued
    }

    /// Ends a response's body.
    pub fn finish(&mut self, id: StreamId, trailers: Trailers) {
        let Some(stream) = self.state().streams.get_mut(&id) else { return };
        stream.finished = true;
        stream.trailers = trailers;
        self.resume(id);
    }

    fn resume(&mut self, id: StreamId) {
        let Some(stream) = self.state().streams.get_mut(&id) else { return };
        if std::mem::take(&mut stream.deferred) {
            // SAFETY: the session is valid.
            unsafe { sys::nghttp2_session_resume_data(self.raw.as_ptr(), id) };
        }
    }

    /// Sends a ping, which the peer answers with [`Event::Pong`].
    pub fn ping(&mut self) {
        // SAFETY: the session is valid.
        unsafe { sys::nghttp2_submit_ping(self.raw.as_ptr(), NO_FLAGS, std::ptr::null()) };
    }

    /// Asks the peer to open no more streams; those already in transit are still accepted.
    pub fn announce_shutdown(&mut self) {
        // SAFETY: the session is valid.
        unsafe { sys::nghttp2_submit_shutdown_notice(self.raw.as_ptr()) };
    }

    /// Takes no further streams. Open ones go on; after the last the session is [over](SessionStatus::Over).
    pub fn shut_down(&mut self) {
        // SAFETY: the session is valid.
        unsafe {
            let last = sys::nghttp2_session_get_last_proc_stream_id(self.raw.as_ptr());
            let code = sys::NGHTTP2_NO_ERROR;
            sys::nghttp2_submit_goaway(self.raw.as_ptr(), NO_FLAGS, last, code, std::ptr::null(), 0);
        }
    }

    /// Whether there is anything left to do.
    pub fn status(&self) -> SessionStatus {
        // SAFETY: the session is valid; neither call changes it.
        let goes_on = unsafe {
            sys::nghttp2_session_want_read(self.raw.as_ptr()) != 0
                || sys::nghttp2_session_want_write(self.raw.as_ptr()) != 0
        };
        if goes_on { SessionStatus::Open } else { SessionStatus::Over }
    }

    /// Number of open streams.
    pub fn open_streams(&mut self) -> usize {
        self.state().streams.len()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // SAFETY: both are owned, and not used afterwards. The session is freed first, because it may run callbacks.
        unsafe {
            sys::nghttp2_session_del(self.raw.as_ptr());
            drop(Box::from_raw(self.state.as_ptr()));
        }
    }
}

fn nv(name: &[u8], value: &[u8], flags: u8) -> sys::nghttp2_nv {
    sys::nghttp2_nv {
        name: name.as_ptr().cast_mut(),
        value: value.as_ptr().cast_mut(),
        namelen: name.len(),
        valuelen: value.len(),
        flags,
    }
}

fn submit_response(session: NonNull<sys::nghttp2_session>, id: StreamId, nva: &[sys::nghttp2_nv], body: bool) {
    let source = sys::nghttp2_data_source { fd: 0 };
    let provider = sys::nghttp2_data_provider2 { source, read_callback: Some(on_read) };
    let provider = if body { &raw const provider } else { std::ptr::null() };
    // SAFETY: the session is valid; fields are copied unless flagged as static, and never written to; the provider is
    // copied. For a closed stream this returns an error, and its end was already reported.
    unsafe { sys::nghttp2_submit_response2(session.as_ptr(), id, nva.as_ptr(), nva.len(), provider) };
}

/// Creates nghttp2's session. As with every allocation, running out of memory ends the process.
fn new_raw(state: NonNull<State>) -> NonNull<sys::nghttp2_session> {
    let mut raw = std::ptr::null_mut();
    let mut callbacks = std::ptr::null_mut();
    let mut option = std::ptr::null_mut();
    let mut memory = memory::functions();
    // SAFETY: each object is created before it is used and freed once; the session copies callbacks, options and memory
    // functions. The state outlives the session.
    unsafe {
        assert_eq!(sys::nghttp2_session_callbacks_new(&raw mut callbacks), 0, "out of memory");
        assert_eq!(sys::nghttp2_option_new(&raw mut option), 0, "out of memory");
        sys::nghttp2_session_callbacks_set_on_begin_headers_callback(callbacks, Some(on_begin_headers));
        sys::nghttp2_session_callbacks_set_on_header_callback(callbacks, Some(on_header));
        sys::nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, Some(on_frame));
        sys::nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, Some(on_data));
        sys::nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, Some(on_close));
        sys::nghttp2_session_callbacks_set_on_frame_send_callback(callbacks, Some(on_sent));
        sys::nghttp2_session_callbacks_set_send_callback2(callbacks, Some(on_send));
        sys::nghttp2_session_callbacks_set_send_data_callback(callbacks, Some(on_send_data));
        sys::nghttp2_option_set_no_auto_window_update(option, 1);
        // `validate` replaces these checks.
        sys::nghttp2_option_set_no_http_messaging(option, 1);
        sys::nghttp2_option_set_max_outbound_ack(option, UNSENT_ACKS);
        sys::nghttp2_option_set_max_settings(option, SETTINGS);
        sys::nghttp2_option_set_max_continuations(option, CONTINUATIONS);
        sys::nghttp2_option_set_stream_reset_rate_limit(option, UNCOUNTED.0, UNCOUNTED.1);
        sys::nghttp2_option_set_glitch_rate_limit(option, UNCOUNTED.0, UNCOUNTED.1);
        let user = state.as_ptr().cast();
        let made = sys::nghttp2_session_server_new3(&raw mut raw, callbacks, user, option, &raw mut memory);
        assert_eq!(made, 0, "out of memory");
        sys::nghttp2_session_callbacks_del(callbacks);
        sys::nghttp2_option_del(option);
    }
    NonNull::new(raw).expect("made without an error")
}

// Callbacks. Each receives the pointer to the state that was passed in `new_raw`, inside a call made by a method of
// `Session`, which holds no reference to the state at that time.

/// # Safety
/// `user` is the pointer passed to nghttp2 in `new_raw`, and no other reference to the state exists.
unsafe fn state<'a>(user: *mut c_void) -> &'a mut State {
    // SAFETY: as above.
    unsafe { &mut *user.cast::<State>() }
}

/// A slice from a C pointer and length, where the pointer of an empty string may be null.
///
/// # Safety
/// Unless `len` is 0, that many bytes are valid for as long as the slice is used.
unsafe fn bytes<'a>(pointer: *const u8, len: usize) -> &'a [u8] {
    if len == 0 {
        return &[];
    }
    // SAFETY: as above.
    unsafe { std::slice::from_raw_parts(pointer, len) }
}

/// Return value that ends the connection: see [`Error::goaway_frame`].
const FLOOD_ERROR: c_int = sys::NGHTTP2_ERR_CALLBACK_FAILURE;

unsafe extern "C" fn on_begin_headers(
    _: *mut sys::nghttp2_session,
    _frame: *const sys::nghttp2_frame,
    user: *mut c_void,
) -> c_int {
    // SAFETY: see `state`.
    unsafe { state(user) }.receiving = Head::default();
    0
}

unsafe extern "C" fn on_header(
    _: *mut sys::nghttp2_session,
    frame: *const sys::nghttp2_frame,
    name: *const u8,
    name_len: usize,
    value: *const u8,
    value_len: usize,
    _flags: u8,
    user: *mut c_void,
) -> c_int {
    // SAFETY: fields arrive only in HEADERS frames, because servers receive no pushes; nghttp2 passes the lengths of
    // both strings; see `state`.
    let (state, category, name, value) =
        unsafe { (state(user), (*frame).headers.cat, bytes(name, name_len), bytes(value, value_len)) };
    // Trailers of a request are ignored.
    if category != sys::NGHTTP2_HCAT_REQUEST {
        return 0;
    }
    state.receiving.push(name, value, state.header_bytes);
    if state.receiving.list_size() > HEADER_FLOOD_FACTOR * state.header_bytes { FLOOD_ERROR } else { 0 }
}

unsafe extern "C" fn on_frame(
    session: *mut sys::nghttp2_session,
    frame: *const sys::nghttp2_frame,
    user: *mut c_void,
) -> c_int {
    // SAFETY: every frame has a header; see `state`.
    let (state, header) = unsafe { (state(user), (*frame).hd) };
    let ends = header.flags & sys::NGHTTP2_FLAG_END_STREAM as u8 != 0;
    let id = header.stream_id;
    match header.type_.into() {
        // SAFETY: a HEADERS frame, according to its header.
        sys::NGHTTP2_HEADERS if unsafe { (*frame).headers.cat } == sys::NGHTTP2_HCAT_REQUEST => {
            let head = std::mem::take(&mut state.receiving);
            let too_large = head.list_size() > state.header_bytes;
            if !too_large && let Err(reason) = validate::request(&head) {
                return reset_malformed(session, state, id, reason);
            }
            let head = (!too_large).then_some(head);
            state.streams.insert(id, Stream { head, ended: ends, ..Stream::default() });
            if too_large {
                state.protocol_error.get_or_insert(ProtocolError::Stream("the headers are too large".into()));
                // SAFETY: frames may be submitted in a callback; the call itself runs no callbacks.
                let session = unsafe { NonNull::new_unchecked(session) };
                submit_response(session, id, &[nv(b":status", b"431", 0)], false);
            } else {
                state.events.push(Event::Request(id));
            }
        }
        sys::NGHTTP2_HEADERS if !ends => return reset_malformed(session, state, id, "trailers do not end the stream"),
        sys::NGHTTP2_HEADERS | sys::NGHTTP2_DATA => {
            if !ends && header.length == 0 && !state.budget.spend(Instant::now) {
                return FLOOD_ERROR;
            }
            let Some(stream) = state.streams.get_mut(&id) else { return 0 };
            stream.ended |= ends;
            if ends
                && !stream.announced
                && let Some(tag) = stream.tag
            {
                stream.announced = true;
                state.events.push(Event::Data(tag));
            }
        }
        // `on_close` counts resets with other error codes. It cannot tell a reset with `NO_ERROR` from a stream that we
        // have completed.
        // SAFETY: a RST_STREAM frame, according to its header.
        sys::NGHTTP2_RST_STREAM if unsafe { (*frame).rst_stream.error_code } == sys::NGHTTP2_NO_ERROR => {
            let is_wasted = state.streams.get(&id).is_some_and(|stream| stream.tag.is_none());
            return if is_wasted && !state.budget.spend(Instant::now) { FLOOD_ERROR } else { 0 };
        }
        sys::NGHTTP2_PING if header.flags & sys::NGHTTP2_FLAG_ACK as u8 != 0 => state.events.push(Event::Pong),
        _ => {}
    }
    0
}

/// Resets a stream from within a callback, and returns the callback's result. nghttp2 discards the rest of the request.
fn reset_malformed(session: *mut sys::nghttp2_session, state: &mut State, id: StreamId, reason: &'static str) -> c_int {
    state.protocol_error.get_or_insert(ProtocolError::Stream(reason.into()));
    // SAFETY: frames may be submitted in a callback; the call itself runs no callbacks.
    unsafe { sys::nghttp2_submit_rst_stream(session, NO_FLAGS, id, sys::NGHTTP2_PROTOCOL_ERROR) };
    if state.budget.spend(Instant::now) { 0 } else { FLOOD_ERROR }
}

unsafe extern "C" fn on_data(
    _: *mut sys::nghttp2_session,
    _flags: u8,
    id: StreamId,
    data: *const u8,
    len: usize,
    user: *mut c_void,
) -> c_int {
    // SAFETY: nghttp2 passes the length; see `state`.
    let (state, data) = unsafe { (state(user), bytes(data, len)) };
    let Some(stream) = state.streams.get_mut(&id) else { return 0 };
    // Grows with the received data, not with the announced length.
    stream.inbox.extend_from_slice(data);
    if !stream.announced
        && let Some(tag) = stream.tag
    {
        stream.announced = true;
        state.events.push(Event::Data(tag));
    }
    0
}

unsafe extern "C" fn on_close(session: *mut sys::nghttp2_session, id: StreamId, code: u32, user: *mut c_void) -> c_int {
    // SAFETY: see `state`.
    let state = unsafe { state(user) };
    let Some(stream) = state.streams.remove(&id) else { return 0 };
    state.events.extend(stream.tag.map(Event::Closed));
    // Data that nobody will read no longer counts against the connection.
    let left = stream.inbox.len();
    if left > 0 {
        // SAFETY: frames may be submitted in a callback; the call itself runs no callbacks.
        unsafe { sys::nghttp2_session_consume_connection(session, left) };
    }
    // Reset by the peer, or by us because of the peer's behaviour, before it became a call.
    let is_wasted = code != sys::NGHTTP2_NO_ERROR && stream.tag.is_none();
    if is_wasted && !state.budget.spend(Instant::now) { FLOOD_ERROR } else { 0 }
}

/// The name of an HTTP/2 error code; `None` for `NO_ERROR`.
fn error_name(code: u32) -> Option<Cow<'static, str>> {
    // SAFETY: the function accepts any number and returns a static, terminated string.
    let name = || unsafe { std::ffi::CStr::from_ptr(sys::nghttp2_http2_strerror(code)) }.to_string_lossy();
    (code != sys::NGHTTP2_NO_ERROR).then(name)
}

/// Records the errors that nghttp2 sends. Once a response is complete, the rest of its request is no longer needed.
unsafe extern "C" fn on_sent(
    session: *mut sys::nghttp2_session,
    frame: *const sys::nghttp2_frame,
    user: *mut c_void,
) -> c_int {
    // SAFETY: every frame has a header; see `state`.
    let (state, header) = unsafe { (state(user), (*frame).hd) };
    match header.type_.into() {
        sys::NGHTTP2_GOAWAY => {
            // SAFETY: a GOAWAY frame, according to its header; it has the length of its data.
            let (code, detail) = unsafe {
                let goaway = (*frame).goaway;
                (goaway.error_code, bytes(goaway.opaque_data, goaway.opaque_data_len))
            };
            // grpc-go closes every connection with a GOAWAY that names its own last stream instead of the server's.
            if let Some(name) = error_name(code).filter(|_| detail != b"GOAWAY: invalid last_stream_id") {
                let text = if detail.is_empty() { name.into() } else { format!("{name}: {}", detail.escape_ascii()) };
                state.protocol_error = Some(ProtocolError::Connection(text));
            }
        }
        sys::NGHTTP2_RST_STREAM if state.protocol_error.is_none() => {
            // SAFETY: a RST_STREAM frame, according to its header.
            state.protocol_error = error_name(unsafe { (*frame).rst_stream.error_code }).map(ProtocolError::Stream);
        }
        _ => {}
    }
    let ends = header.flags & sys::NGHTTP2_FLAG_END_STREAM as u8 != 0
        && matches!(header.type_.into(), sys::NGHTTP2_HEADERS | sys::NGHTTP2_DATA);
    if ends && state.streams.get(&header.stream_id).is_some_and(|stream| !stream.ended) {
        let code = sys::NGHTTP2_NO_ERROR;
        // SAFETY: frames may be submitted in a callback; the call itself runs no callbacks.
        unsafe { sys::nghttp2_submit_rst_stream(session, NO_FLAGS, header.stream_id, code) };
    }
    0
}

unsafe extern "C" fn on_send(
    _: *mut sys::nghttp2_session,
    data: *const u8,
    len: usize,
    _flags: c_int,
    user: *mut c_void,
) -> sys::nghttp2_ssize {
    // SAFETY: nghttp2 passes the length; see `state`.
    let (state, data) = unsafe { (state(user), bytes(data, len)) };
    if state.out.remaining() >= SEND_AT_ONCE {
        return sys::NGHTTP2_ERR_WOULDBLOCK as sys::nghttp2_ssize;
    }
    state.out.copy(data);
    len as sys::nghttp2_ssize
}

/// Determines how much of a response goes into the next frame; [`on_send_data`] writes it.
unsafe extern "C" fn on_read(
    session: *mut sys::nghttp2_session,
    id: StreamId,
    _buf: *mut u8,
    len: usize,
    flags: *mut u32,
    _source: *mut sys::nghttp2_data_source,
    user: *mut c_void,
) -> sys::nghttp2_ssize {
    // SAFETY: see `state`.
    let state = unsafe { state(user) };
    let Some(stream) = state.streams.get_mut(&id) else {
        return sys::NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE as sys::nghttp2_ssize;
    };
    if stream.queued == 0 && !stream.finished {
        stream.deferred = true;
        return sys::NGHTTP2_ERR_DEFERRED as sys::nghttp2_ssize;
    }
    let taken = stream.queued.min(len);
    state.sent += taken as u64;
    let mut set = sys::NGHTTP2_DATA_FLAG_NO_COPY;
    if taken == stream.queued && stream.finished {
        set |= sys::NGHTTP2_DATA_FLAG_EOF;
        let trailers = std::mem::take(&mut stream.trailers);
        if submit_trailers(session, id, &trailers) {
            set |= sys::NGHTTP2_DATA_FLAG_NO_END_STREAM;
        }
    }
    // SAFETY: nghttp2 passes a valid pointer for the flags.
    unsafe { *flags |= set };
    taken as sys::nghttp2_ssize
}

/// Submits trailers, and returns whether there are any.
fn submit_trailers(session: *mut sys::nghttp2_session, id: StreamId, trailers: &Trailers) -> bool {
    let mut nva = [nv(b"", b"", 0); 2];
    let mut count = 0;
    for (slot, Field { name, value }) in nva.iter_mut().zip(trailers.iter().flatten()) {
        let value_flag = match value {
            Cow::Borrowed(_) => sys::NGHTTP2_NV_FLAG_NO_COPY_VALUE,
            // Such values vary, and would evict more useful ones from the peer's header table.
            Cow::Owned(_) => sys::NGHTTP2_NV_FLAG_NO_INDEX,
        };
        let flags = sys::NGHTTP2_NV_FLAG_NO_COPY_NAME | value_flag;
        *slot = nv(name.as_bytes(), value.as_bytes(), flags as u8);
        count += 1;
    }
    if count > 0 {
        // SAFETY: allowed while data is read; the fields are copied, or static.
        unsafe { sys::nghttp2_submit_trailer(session, id, nva.as_ptr(), count) };
    }
    count > 0
}

unsafe extern "C" fn on_send_data(
    _: *mut sys::nghttp2_session,
    frame: *mut sys::nghttp2_frame,
    header: *const u8,
    len: usize,
    _source: *mut sys::nghttp2_data_source,
    user: *mut c_void,
) -> c_int {
    const FRAME_HEADER: usize = 9;
    // SAFETY: a DATA frame, whose header has nine bytes; see `state`.
    let (state, id, header) = unsafe { (state(user), (*frame).hd.stream_id, bytes(header, FRAME_HEADER)) };
    if state.out.remaining() >= SEND_AT_ONCE {
        return sys::NGHTTP2_ERR_WOULDBLOCK;
    }
    let Some(stream) = state.streams.get_mut(&id) else { return sys::NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE };
    state.out.copy(header);
    let mut left = len;
    while left > 0 {
        // `on_read` announced no more than there is, and only this function removes it.
        let Some(piece) = stream.outbox.front_mut() else { return sys::NGHTTP2_ERR_CALLBACK_FAILURE };
        let part = piece.len().min(left);
        state.out.share(piece.split_to(part));
        left -= part;
        if piece.is_empty() {
            stream.outbox.pop_front();
        }
    }
    stream.queued -= len;
    if stream.queued == 0 && !stream.finished {
        state.events.extend(stream.tag.map(Event::Drained));
    }
    0
}
