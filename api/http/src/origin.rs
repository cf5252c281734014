//! Keeps web pages away from requests and from answers.

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
};

use crate::problem::Problem;

/// Refuses the request of a page with another origin. `has_secret` says that the request needs a password or a token.
pub(crate) fn check(request: &Request, has_tls: bool, has_secret: bool) -> Result<(), Problem> {
    duet_origin::check(request, has_tls, has_secret)
        .map_err(|why| Problem::new(StatusCode::FORBIDDEN, "other_origin", why))
}

/// Keeps a browser from running, embedding or storing an answer.
pub(crate) fn protect(headers: &mut HeaderMap) {
    headers
        .insert(header::CONTENT_SECURITY_POLICY, const { HeaderValue::from_static("default-src 'none'; sandbox") });
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
    headers.insert(header::CACHE_CONTROL, const { HeaderValue::from_static("no-store") });
    headers.insert(
        const { HeaderName::from_static("cross-origin-resource-policy") },
        const { HeaderValue::from_static("same-origin") },
    );
}
