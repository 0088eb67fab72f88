//! The HTTP statuses this service answers with (RFC 9110 section 15).

/// A status code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The whole file.
    Ok = 200,
    /// One range of it.
    PartialContent = 206,
    /// The client has the current content.
    NotModified = 304,
    /// The request cannot be understood.
    BadRequest = 400,
    /// The file is not for this client.
    Forbidden = 403,
    /// No file of that name.
    NotFound = 404,
    /// A method other than GET and HEAD.
    MethodNotAllowed = 405,
    /// The head did not arrive in time.
    RequestTimeout = 408,
    /// The file exists, but this node does not hold these bytes.
    /// Unlike 404 and 503 it sends the client to another node.
    Conflict = 409,
    /// The request has a body.
    ContentTooLarge = 413,
    /// The range lies outside the file.
    RangeNotSatisfiable = 416,
    /// The head is too large.
    HeaderFieldsTooLarge = 431,
    /// Reading failed.
    InternalServerError = 500,
    /// The node is at a limit; `Retry-After` says when to retry.
    ServiceUnavailable = 503,
    /// Not HTTP/1.x.
    VersionNotSupported = 505,
}

impl Status {
    /// Returns the number.
    #[must_use]
    pub fn code(self) -> u16 {
        self as u16
    }

    /// Returns the reason phrase.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::PartialContent => "Partial Content",
            Self::NotModified => "Not Modified",
            Self::BadRequest => "Bad Request",
            Self::Forbidden => "Forbidden",
            Self::NotFound => "Not Found",
            Self::MethodNotAllowed => "Method Not Allowed",
            Self::RequestTimeout => "Request Timeout",
            Self::Conflict => "Conflict",
            Self::ContentTooLarge => "Content Too Large",
            Self::RangeNotSatisfiable => "Range Not Satisfiable",
            Self::HeaderFieldsTooLarge => "Request Header Fields Too Large",
            Self::InternalServerError => "Internal Server Error",
            Self::ServiceUnavailable => "Service Unavailable",
            Self::VersionNotSupported => "HTTP Version Not Supported",
        }
    }

    /// Whether the request succeeded.
    #[must_use]
    pub fn is_success(self) -> bool {
        self.code() < 400
    }
}
