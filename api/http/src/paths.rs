//! Finds the route of a request. Around the same tree of paths, axum's router would cost a twentieth of a get.

use std::{collections::BTreeMap, sync::LazyLock};

use axum::{
    http::{Method, StatusCode, header},
    response::{IntoResponse, Response},
};

use crate::{
    problem::Problem,
    routes::{ROUTES, Route},
};

static PATHS: LazyLock<matchit::Router<Vec<&Route>>> = LazyLock::new(|| {
    let mut routes_of = BTreeMap::<String, Vec<_>>::new();
    for route in ROUTES {
        // A key may have slashes, or be a parameter.
        let paths = match route.path.strip_suffix("{key}") {
            Some(path) => vec![path.to_owned(), format!("{path}{{*key}}")],
            None => vec![route.path.to_owned()],
        };
        paths.into_iter().for_each(|path| routes_of.entry(path).or_default().push(route));
    }
    let mut tree = matchit::Router::new();
    for (path, routes) in routes_of {
        tree.insert(path, routes).expect("the paths of the routes do not overlap");
    }
    tree
});

/// The refusal of a request without a route.
pub(crate) enum NoRoute {
    Path,
    /// The path has only these routes.
    Method(&'static [&'static Route]),
}

/// Returns the route of a request. A HEAD runs like a GET, and the connection leaves the body out.
pub(crate) fn route(method: &Method, path: &str) -> Result<&'static Route, NoRoute> {
    let routes = PATHS.at(path).map_err(|_| NoRoute::Path)?.value;
    let method = if method == Method::HEAD { &Method::GET } else { method };
    routes.iter().copied().find(|route| route.method == method).ok_or(NoRoute::Method(routes))
}

impl IntoResponse for NoRoute {
    fn into_response(self) -> Response {
        let NoRoute::Method(routes) = self else {
            let why = "there is no such route; /v1/openapi.json lists them all";
            return Problem::new(StatusCode::NOT_FOUND, "no_route", why).into_response();
        };
        let methods =
            routes.iter().map(|route| if route.method == Method::GET { "GET,HEAD" } else { route.method.as_str() });
        let why = "this route takes only the methods in the header Allow";
        let problem = Problem::new(StatusCode::METHOD_NOT_ALLOWED, "no_route", why);
        ([(header::ALLOW, Vec::from_iter(methods).join(","))], problem).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_route_is_found_and_other_methods_are_named() {
        for wanted in ROUTES {
            let path = wanted.path.replace("{key}", "a/b").replace(['{', '}'], "");
            assert!(route(&wanted.method, &path).is_ok_and(|found| std::ptr::eq(found, wanted)), "{path}");
        }
        assert!(route(&Method::HEAD, "/v1/ns/n/keys/").is_ok_and(|found| found.method == Method::GET));
        assert!(matches!(route(&Method::GET, "/v1/ns/n/other"), Err(NoRoute::Path)));

        let refusal = route(&Method::POST, "/v1/ns/n/leases/1").err().unwrap().into_response();
        assert_eq!(refusal.headers()[header::ALLOW], "GET,HEAD,PUT,DELETE");
    }
}
