//! The events of libyaml's parser, without pointers. Go's YAML library is a port of the same parser, so both accept the
//! same syntax. The safe wrappers on crates.io hide whether a scalar was quoted, which decides what `yes` and `<<` mean.

#![allow(unsafe_code, reason = "libyaml has the interface of a C library")]

use std::ffi::CStr;
use std::mem::MaybeUninit;

use libyaml_rs as sys;

/// A step through the text. Nodes that are aliased later have an `anchor`.
#[derive(Debug)]
pub enum Event {
    StreamStart,
    StreamEnd,
    DocumentStart,
    DocumentEnd,
    Alias(String),
    Scalar {
        anchor: Option<String>,
        tag: Option<String>,
        text: String,
        /// Neither quoted nor a block.
        plain: bool,
    },
    SequenceStart {
        anchor: Option<String>,
    },
    MappingStart {
        anchor: Option<String>,
    },
    /// The end of a sequence or mapping.
    End,
}

/// Why a text is not valid YAML.
#[derive(Debug)]
pub struct SyntaxError {
    /// Counted from 1.
    pub line: usize,
    pub problem: String,
}

/// A parser of one text.
pub struct Parser<'a> {
    /// Initialized, and on the heap because it points to itself. Freed on drop.
    raw: *mut sys::yaml_parser_t,
    text: &'a str,
}

impl<'a> Parser<'a> {
    pub fn new(text: &'a str) -> Self {
        let raw = Box::into_raw(Box::new(MaybeUninit::<sys::yaml_parser_t>::uninit())).cast::<sys::yaml_parser_t>();
        // SAFETY: `raw` is room for a parser that never moves, and the text outlives it.
        unsafe {
            assert!(!sys::yaml_parser_initialize(raw).fail, "out of memory");
            sys::yaml_parser_set_encoding(raw, sys::YAML_UTF8_ENCODING);
            sys::yaml_parser_set_input_string(raw, text.as_ptr(), text.len() as u64);
        }
        Self { raw, text }
    }

    /// The next event and its line, counted from 1. After the end or an error, every event is `StreamEnd`.
    ///
    /// # Errors
    /// The text is not valid YAML.
    pub fn event(&mut self) -> Result<(Event, usize), SyntaxError> {
        let mut event = MaybeUninit::<sys::yaml_event_t>::uninit();
        // SAFETY: the parser is initialized. On success so is the event, which is copied before it is freed.
        unsafe {
            if sys::yaml_parser_parse(self.raw, event.as_mut_ptr()).fail {
                return Err(self.error());
            }
            let event = event.assume_init_mut();
            let copied = (copy(event), event.start_mark.line as usize + 1);
            sys::yaml_event_delete(event);
            Ok(copied)
        }
    }

    fn error(&self) -> SyntaxError {
        // SAFETY: the parser is initialized, and its problem is null or a static C string.
        let (parser, problem) = unsafe {
            let parser = &*self.raw;
            (parser, string(parser.problem.cast()).unwrap_or_default())
        };
        // A forbidden character is reported with an offset instead of a line.
        let line = if parser.error == sys::YAML_READER_ERROR {
            self.text.bytes().take(parser.problem_offset as usize).filter(|byte| *byte == b'\n').count()
        } else {
            parser.problem_mark.line as usize
        };
        SyntaxError { line: line + 1, problem }
    }
}

impl Drop for Parser<'_> {
    fn drop(&mut self) {
        // SAFETY: `new` allocated and initialized it, and nothing uses it afterwards.
        unsafe {
            sys::yaml_parser_delete(self.raw);
            drop(Box::from_raw(self.raw.cast::<MaybeUninit<sys::yaml_parser_t>>()));
        }
    }
}

/// # Safety
/// The event comes from the parser and has not been freed.
unsafe fn copy(event: &sys::yaml_event_t) -> Event {
    // SAFETY: the type says which field of the union is set. Anchors and tags are null or C strings; a scalar's value
    // is never null and has `length` bytes.
    unsafe {
        match event.type_ {
            sys::YAML_STREAM_START_EVENT => Event::StreamStart,
            sys::YAML_DOCUMENT_START_EVENT => Event::DocumentStart,
            sys::YAML_DOCUMENT_END_EVENT => Event::DocumentEnd,
            sys::YAML_ALIAS_EVENT => Event::Alias(string(event.data.alias.anchor).unwrap_or_default()),
            sys::YAML_SCALAR_EVENT => {
                let scalar = event.data.scalar;
                let bytes = std::slice::from_raw_parts(scalar.value, scalar.length as usize);
                Event::Scalar {
                    anchor: string(scalar.anchor),
                    tag: string(scalar.tag),
                    text: String::from_utf8_lossy(bytes).into_owned(),
                    plain: scalar.style == sys::YAML_PLAIN_SCALAR_STYLE,
                }
            }
            sys::YAML_SEQUENCE_START_EVENT => Event::SequenceStart { anchor: string(event.data.sequence_start.anchor) },
            sys::YAML_MAPPING_START_EVENT => Event::MappingStart { anchor: string(event.data.mapping_start.anchor) },
            sys::YAML_SEQUENCE_END_EVENT | sys::YAML_MAPPING_END_EVENT => Event::End,
            _ => Event::StreamEnd,
        }
    }
}

/// # Safety
/// The pointer is null or points to a C string.
unsafe fn string(pointer: *const u8) -> Option<String> {
    // SAFETY: promised by the caller.
    (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer.cast()) }.to_string_lossy().into_owned())
}
