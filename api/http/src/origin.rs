//! Keeps web pages out. A browser lends each page its place on the loopback interface, and its user's certificate.

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, uri::Authority};

use crate::problem::Problem;

/// Refuses the request of a page with another origin. `has_secret` says that the request needs a password or a token.
pub(crate) fn check(headers: &HeaderMap, has_tls: bool, has_secret: bool) -> Result<(), Problem> {
    let refuse = |why| Err(Problem::new(StatusCode::FORBIDDEN, "other_origin", why));
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    // A page can let its own name resolve to this machine. With TLS, the browser notices that by the certificate.
    if !has_tls && !has_secret && !is_loopback(host) {
        return refuse("without TLS and without a user, the header Host must be localhost or a loopback address");
    }
    let scheme: &[u8] = if has_tls { b"https://" } else { b"http://" };
    // The browser's own verdict also holds behind a proxy, which changes the scheme and the host.
    let is_own = match headers.get(const { HeaderName::from_static("sec-fetch-site") }) {
        Some(site) => site == "same-origin" || site == "none",
        None => headers
            .get(header::ORIGIN)
            .is_none_or(|origin| origin.as_bytes().strip_prefix(scheme) == Some(host.as_bytes())),
    };
    if is_own { Ok(()) } else { refuse("a web page of another origin may not use this API") }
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

fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}
