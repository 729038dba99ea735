//! Decodes the messages of requests.

use bytes::{Buf, Bytes};
use prost::Message;
use prost::encoding::message::merge;
use prost::encoding::{DecodeContext, WireType, encode_varint};

use crate::status::{Code, Status};

/// Decodes a request. It may be nested one level less deep than the decoder allows, because the log wraps it in another
/// message.
///
/// # Errors
/// `Internal`, as in grpc-go, for invalid bytes. A transaction beyond the nesting limit is reported as having too many
/// operations.
pub fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    let mut prefix = [0; 10];
    let mut rest = prefix.as_mut_slice();
    encode_varint(message.len() as u64, &mut rest);
    let left = rest.len();
    let (mut request, mut nested) = (M::default(), Buf::chain(&prefix[..prefix.len() - left], message));
    let merged = merge(WireType::LengthDelimited, &mut request, &mut nested, DecodeContext::default());
    merged.map(|()| request).map_err(|error| {
        let text = error.to_string();
        // The decoder's error lists the enclosing fields. That distinguishes nested transactions from nested unknown
        // groups.
        if text.contains("recursion limit reached") && text.contains("RequestOp.") {
            return crate::status::TOO_MANY_OPS;
        }
        Status::owned(Code::Internal, format!("grpc: error unmarshalling request: {text}"))
    })
}
