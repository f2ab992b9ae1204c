//! S3's error codes and their responses.

use std::borrow::Cow;

use http::StatusCode;
use rung_bucket::BucketError;

use crate::response::Response;
use crate::xml::Document;

pub type Result<T> = std::result::Result<T, S3Error>;

macro_rules! codes {
    ($($status:ident: $($code:ident)*;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Code {
            $($($code,)*)*
        }

        impl Code {
            pub fn status(self) -> StatusCode {
                match self {
                    $($(Self::$code)|* => StatusCode::$status,)*
                }
            }
        }
    };
}

codes! {
    BAD_REQUEST: AccessControlListNotSupported AuthorizationHeaderMalformed
        AuthorizationQueryParametersError BadDigest EntityTooLarge EntityTooSmall IncompleteBody
        InvalidArgument InvalidDigest InvalidPart InvalidPartOrder InvalidPolicyDocument
        InvalidRequest InvalidURI KeyTooLongError MalformedPOSTRequest MalformedTrailerError
        MalformedXML MaxMessageLengthExceeded MaxPostPreDataLengthExceededError MetadataTooLarge
        RequestTimeout XAmzContentSHA256Mismatch;
    FORBIDDEN: AccessDenied AccessForbidden InvalidAccessKeyId QuotaExceeded RequestTimeTooSkewed
        SignatureDoesNotMatch;
    NOT_FOUND: NoSuchBucket NoSuchKey NoSuchUpload;
    METHOD_NOT_ALLOWED: MethodNotAllowed;
    CONFLICT: OperationAborted;
    LENGTH_REQUIRED: MissingContentLength;
    PRECONDITION_FAILED: PreconditionFailed;
    RANGE_NOT_SATISFIABLE: InvalidRange;
    INTERNAL_SERVER_ERROR: InternalError;
    NOT_IMPLEMENTED: NotImplemented;
    SERVICE_UNAVAILABLE: ServiceUnavailable SlowDown;
    INSUFFICIENT_STORAGE: InsufficientStorage;
}

impl Code {
    pub fn because(self, message: impl Into<Cow<'static, str>>) -> S3Error {
        S3Error { code: self, message: message.into() }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{code:?}: {message}")]
pub struct S3Error {
    pub code: Code,
    pub message: Cow<'static, str>,
}

impl S3Error {
    pub fn not_implemented(feature: &str) -> Self {
        Code::NotImplemented.because(format!("Rung's S3 API does not support {feature}"))
    }

    pub fn response(&self) -> Response {
        let mut document = Document::without_namespace("Error");
        document.text("Code", &format!("{:?}", self.code)).text("Message", &self.message);
        let mut response = document.response();
        *response.status_mut() = self.code.status();
        response
    }
}

impl From<BucketError> for S3Error {
    fn from(error: BucketError) -> Self {
        let code = match error {
            BucketError::NoSuchKey => Code::NoSuchKey,
            BucketError::NoSuchUpload => Code::NoSuchUpload,
            BucketError::PreconditionFailed => Code::PreconditionFailed,
            BucketError::NotEmpty | BucketError::Locked | BucketError::LeaseRevoked => {
                Code::OperationAborted
            }
            BucketError::InvalidPart(_) => Code::InvalidPart,
            BucketError::PartTooSmall(_) => Code::EntityTooSmall,
            BucketError::TooLarge => Code::EntityTooLarge,
            BucketError::InvalidKey => Code::KeyTooLongError,
            BucketError::InvalidArgument(_) => Code::InvalidArgument,
            BucketError::Body(_) => Code::IncompleteBody,
            BucketError::QuotaExceeded(_) => Code::QuotaExceeded,
            BucketError::DiskFull => Code::InsufficientStorage,
            BucketError::Damaged(_) | BucketError::OutcomeUnknown => Code::InternalError,
            BucketError::Unavailable(_) => Code::ServiceUnavailable,
        };
        code.because(error.to_string())
    }
}
