//! The guard against foreign web pages, for every port that speaks HTTP: the API, the console, etcd's API and the metrics.
//!
//! A browser lends each page its place on the loopback interface, and its user's certificate. A page can use them in two ways:
//!
//! | the page | the guard sees |
//! | --- | --- |
//! | sends a request to another origin, without reading the answer | that origin in `Sec-Fetch-Site` or `Origin` |
//! | lets its own name resolve to this machine, and reads the answer | that name in `Host` |
//!
//! The crate decides by the headers alone. Each protocol words the refusal in its own format.
//!
//! This crate is internal to Duet, and any release may change it. `docs/upgrade.md` lists the public interfaces.

use std::net::IpAddr;

use http::{HeaderMap, HeaderName, Request, Version, header, uri::Authority};

/// Refuses the request of a foreign page. `takes_any_host` says that the answer needs a secret, or contains none.
///
/// # Errors
/// The reason for the refusal.
pub fn check<B>(request: &Request<B>, has_tls: bool, takes_any_host: bool) -> Result<(), &'static str> {
    let headers = request.headers();
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let host = host.or(request.uri().authority().map(Authority::as_str)).unwrap_or_default();

    // With TLS, a browser notices a false name by the certificate. Without TLS, no browser speaks HTTP/2.
    let may_have_false_name = !has_tls && request.version() != Version::HTTP_2;
    if may_have_false_name && !takes_any_host && !is_loopback(host) {
        return Err("without TLS, the header Host of this request must be localhost or a loopback address");
    }
    if is_own_origin(headers, host, has_tls) {
        Ok(())
    } else {
        Err("a web page of another origin may not use this API")
    }
}

fn is_own_origin(headers: &HeaderMap, host: &str, has_tls: bool) -> bool {
    let scheme: &[u8] = if has_tls { b"https://" } else { b"http://" };
    // The browser's own verdict also holds behind a proxy, which changes the scheme and the host.
    match headers.get(const { HeaderName::from_static("sec-fetch-site") }) {
        Some(site) => site == "same-origin" || site == "none",
        None => headers
            .get(header::ORIGIN)
            .is_none_or(|origin| origin.as_bytes().strip_prefix(scheme) == Some(host.as_bytes())),
    }
}

fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}
