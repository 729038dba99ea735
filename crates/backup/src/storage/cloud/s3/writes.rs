//! What a write to S3 needs beyond the library.
//!
//! Buckets with Object Lock refuse an object without `Content-MD5`, which `object_store` does not send. All S3 servers
//! know this header. AWS wants it signed, so each write is signed here once more.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::HttpRequest;

use crate::format::chunk::Name;
use crate::storage::cloud::http::WriteHooks;

const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");
/// SHA-256 of a request's content, if that is signed.
const CONTENT_SHA256: &str = "x-amz-content-sha256";

#[derive(Debug)]
pub(super) struct Writes {
    pub(super) credentials: AwsCredentialProvider,
    pub(super) region: String,
    /// The kind of encryption that the store must confirm for each object. Some S3-compatible stores ignore the
    /// request.
    pub(super) required_encryption: Option<String>,
}

#[async_trait::async_trait]
impl WriteHooks for Writes {
    /// Adds the MD5 of the content, and signs that as well.
    async fn prepare(&self, request: &mut HttpRequest) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        // The body is already a single buffer, so nothing is copied.
        let content = request.body().clone().collect().await?.to_bytes();
        let headers = request.headers_mut();
        headers.insert(CONTENT_MD5, HeaderValue::from_str(&BASE64_STANDARD.encode(Md5::digest(&content)))?);
        if !headers.contains_key(AUTHORIZATION) {
            // With `AWS_SKIP_SIGNATURE`, requests are not signed.
            return Ok(());
        }
        let sha256 = headers.get(CONTENT_SHA256).and_then(|digits| Name::parse(digits.to_str().ok()?));
        let credential = self.credentials.get_credential().await?;
        let authorizer = AwsAuthorizer::new(&credential, "s3", &self.region).with_sign_payload(sha256.is_some());
        Ok(authorizer.try_authorize(request, sha256.as_ref().map(|sha256| &sha256.bytes()[..]))?)
    }

    fn confirm(&self, headers: &HeaderMap) -> Result<(), &'static str> {
        let confirmed = headers.get("x-amz-server-side-encryption").and_then(|kind| kind.to_str().ok());
        if self.required_encryption.as_deref().is_some_and(|kind| confirmed != Some(kind)) {
            return Err(
                "the store accepted the object, but did not confirm server-side encryption: enable that in the \
                 store, or use encrypt-to instead of sse and sse-kms-key-id",
            );
        }
        Ok(())
    }
}
